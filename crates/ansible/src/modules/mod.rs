//! Ansible-style modules: typed arguments, host observations and a pure plan of changes.
//!
//! A module is a table entry ([`ModuleSpec`]) with its arguments, the reads to perform on the host for
//! the arguments known so far ([`ModuleSpec::observe`]), and a pure function from arguments and
//! observations to changes ([`ModuleSpec::plan`]). If an observation is missing, the function requests it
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
mod facts;
mod fetch;
mod file;
mod find;
mod firewalld;
mod get_url;
mod getent;
mod git;
mod group;
mod host_commands;
mod host_state;
mod hostname;
mod http;
mod ini_file;
mod installed_facts;
mod iptables;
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
mod runner_modules;
mod selinux;
mod service;
mod setup;
mod signing_keys;
mod stat;
mod synchronize;
mod sysctl;
mod tempfile;
mod times;
mod token;
mod tree;
mod types;
mod ufw;
mod unarchive;
mod uri;
mod user;
mod wait_condition;
mod wait_for;
mod yum_repository;

pub use async_status::in_background;
pub use command::script_of;
pub use diff::{Diff, DiffSide};
pub use facts::facts;
pub use labels::plan;
pub use python::external_module;
pub use types::{
    FetchItem, FetchItemKind, HostState, LocalContent, LocalFile, LocalTree, ModuleInput,
    ModulePlan, ModuleSpec, PlanError, PythonArchive, PythonModule, TreeFile, Wait, WaitCondition,
};

/// All modules, sorted by name.
static TABLE: &[&ModuleSpec] = &[
    &runner_modules::ADD_HOST,
    &alternatives::ALTERNATIVES,
    &apt::APT,
    &signing_keys::APT_KEY,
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
    &runner_modules::GROUP_BY,
    &hostname::HOSTNAME,
    &runner_modules::IMPORT_ROLE,
    &runner_modules::IMPORT_TASKS,
    &runner_modules::INCLUDE_ROLE,
    &runner_modules::INCLUDE_TASKS,
    &runner_modules::INCLUDE_VARS,
    &ini_file::INI_FILE,
    &iptables::IPTABLES,
    &known_hosts::KNOWN_HOSTS,
    &lineinfile::LINEINFILE,
    &member::MEMBER,
    &meta::META,
    &modprobe::MODPROBE,
    &mount::MOUNT,
    &package::PACKAGE,
    &installed_facts::PACKAGE_FACTS,
    &pacman::PACMAN,
    &meta::PAUSE,
    &setup::PING,
    &pod_probe::POD_PROBE,
    &command::RAW,
    &ready::READY,
    &reboot::REBOOT,
    &replace::REPLACE,
    &signing_keys::RPM_KEY,
    &command::SCRIPT,
    &selinux::SEBOOLEAN,
    &selinux::SELINUX,
    &service::SERVICE,
    &installed_facts::SERVICE_FACTS,
    &messages::SET_FACT,
    &runner_modules::SET_STATS,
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
    &runner_modules::VALIDATE_ARGUMENT_SPEC,
    &wait_for::WAIT_FOR,
    &wait_for::WAIT_FOR_CONNECTION,
    &dnf::YUM,
    &yum_repository::YUM_REPOSITORY,
];

/// The collection prefixes that may qualify the name of a built-in module.
const COLLECTIONS: &[&str] =
    &["ansible.builtin.", "ansible.legacy.", "ansible.posix.", "community.general.", "k3sup."];

/// Finds a built-in module by its short name or its fully qualified name (`ansible.builtin.copy`).
pub fn find(name: &str) -> Option<&'static ModuleSpec> {
    let short = COLLECTIONS.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    TABLE.iter().find(|spec| spec.name == short).copied()
}

/// Returns the sorted names of all modules.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    TABLE.iter().map(|spec| spec.name)
}

#[cfg(test)]
mod tests;
