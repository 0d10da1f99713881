//! Ansible-style modules: typed arguments, host observations and a pure plan of changes.
//!
//! A module is a table entry ([`Spec`]) with its arguments, the reads to perform on the host for
//! the arguments known so far ([`Spec::observe`]), and a pure function from arguments and
//! observations to changes ([`Spec::plan`]). If an observation is missing, the function requests it
//! and is called again.
//!
//! Modules never contact a host themselves and do not depend on plays, loops or conditions.

mod alternatives;
mod apt;
mod apt_repository;
mod args;
mod assemble;
mod assert;
mod async_status;
mod authorities;
mod authorized_key;
mod binary;
mod blockinfile;
mod body;
mod coerce;
mod command;
mod content;
mod copy;
mod cron;
mod diff;
mod dnf;
mod edit;
mod engine;
mod facts;
mod fetch;
mod file;
mod find;
mod firewalld;
mod get_url;
mod getent;
mod git;
mod group;
mod hostname;
mod http;
mod ini_file;
mod inventory;
mod iptables;
mod keys;
mod known_hosts;
mod labels;
mod lineinfile;
mod member;
mod messages;
mod meta;
mod mode;
mod modprobe;
mod mount;
mod package;
mod pacman;
mod paths;
mod pod_probe;
mod python;
mod ready;
mod reboot;
mod replace;
mod selinux;
mod service;
mod setup;
mod stat;
mod synchronize;
mod sysctl;
mod tempfile;
mod times;
mod token;
mod tools;
mod tree;
mod types;
mod ufw;
mod unarchive;
mod until;
mod uri;
mod user;
mod wait_for;
mod world;
mod yum_repository;

pub use async_status::in_background;
pub use command::script_of;
pub use diff::{Diff, Side};
pub use facts::facts;
pub use labels::plan;
pub use python::foreign;
pub use types::{
    Archive, Fetched, FetchedKind, Input, LocalContent, LocalFile, LocalTree, ModulePlan,
    PlanError, PythonModule, Spec, TreeFile, Until, Wait, World,
};

/// All modules, sorted by name.
static TABLE: &[&Spec] = &[
    &engine::ADD_HOST,
    &alternatives::ALTERNATIVES,
    &apt::APT,
    &keys::APT_KEY,
    &apt_repository::APT_REPOSITORY,
    &assemble::ASSEMBLE,
    &assert::ASSERT,
    &async_status::ASYNC_STATUS,
    &authorities::AUTHORITIES,
    &authorized_key::AUTHORIZED_KEY,
    &binary::BINARY,
    &blockinfile::BLOCKINFILE,
    &command::COMMAND,
    &copy::COPY,
    &cron::CRON,
    &messages::DEBUG,
    &dnf::DNF,
    &dnf::DNF5,
    &messages::FAIL,
    &fetch::FETCH,
    &file::FILE,
    &find::FIND,
    &firewalld::FIREWALLD,
    &setup::GATHER_FACTS,
    &get_url::GET_URL,
    &getent::GETENT,
    &git::GIT,
    &group::GROUP,
    &engine::GROUP_BY,
    &hostname::HOSTNAME,
    &engine::IMPORT_ROLE,
    &engine::IMPORT_TASKS,
    &engine::INCLUDE_ROLE,
    &engine::INCLUDE_TASKS,
    &engine::INCLUDE_VARS,
    &ini_file::INI_FILE,
    &iptables::IPTABLES,
    &known_hosts::KNOWN_HOSTS,
    &lineinfile::LINEINFILE,
    &member::MEMBER,
    &meta::META,
    &modprobe::MODPROBE,
    &mount::MOUNT,
    &package::PACKAGE,
    &inventory::PACKAGE_FACTS,
    &pacman::PACMAN,
    &meta::PAUSE,
    &setup::PING,
    &pod_probe::POD_PROBE,
    &command::RAW,
    &ready::READY,
    &reboot::REBOOT,
    &replace::REPLACE,
    &keys::RPM_KEY,
    &command::SCRIPT,
    &selinux::SEBOOLEAN,
    &selinux::SELINUX,
    &service::SERVICE,
    &inventory::SERVICE_FACTS,
    &messages::SET_FACT,
    &engine::SET_STATS,
    &setup::SETUP,
    &command::SHELL,
    &stat::SLURP,
    &stat::STAT,
    &synchronize::SYNCHRONIZE,
    &sysctl::SYSCTL,
    &service::SYSTEMD,
    &service::SYSTEMD_SERVICE,
    &tempfile::TEMPFILE,
    &copy::TEMPLATE,
    &hostname::TIMEZONE,
    &token::TOKEN,
    &ufw::UFW,
    &unarchive::UNARCHIVE,
    &uri::URI,
    &user::USER,
    &engine::VALIDATE_ARGUMENT_SPEC,
    &wait_for::WAIT_FOR,
    &wait_for::WAIT_FOR_CONNECTION,
    &dnf::YUM,
    &yum_repository::YUM_REPOSITORY,
];

/// The collection prefixes that may qualify the name of a built-in module.
const COLLECTIONS: &[&str] =
    &["ansible.builtin.", "ansible.legacy.", "ansible.posix.", "community.general.", "k3sup."];

/// Finds a built-in module by its short name or its fully qualified name (`ansible.builtin.copy`).
pub fn find(name: &str) -> Option<&'static Spec> {
    let short = COLLECTIONS.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    TABLE.iter().find(|spec| spec.name == short).copied()
}

/// Returns the sorted names of all modules.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    TABLE.iter().map(|spec| spec.name)
}

#[cfg(test)]
mod tests;
