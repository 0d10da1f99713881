//! Ansible-style modules: typed arguments, host observations and a pure plan of changes.
//!
//! A module is a table entry ([`ModuleSpec`]) with its arguments, the reads to perform on the host for
//! the arguments known so far ([`ModuleSpec::observe`]), and a pure function from arguments and
//! observations to changes ([`ModuleSpec::plan`]). If an observation is missing, the function requests it
//! and is called again.
//!
//! Modules never contact a host themselves and do not depend on plays, loops or conditions.

mod args;
pub(crate) mod cluster;
mod coerce;
mod control;
pub(crate) mod diff;
mod facts;
mod files;
mod host_commands;
mod host_state;
mod network;
mod packages;
mod system;
mod types;
mod wait_condition;
mod warnings;

pub use cluster::kube_maintenance::drain_timeout_ms;
pub use cluster::labels::plan;
pub use cluster::needs_full_program;
pub use control::async_status::in_background;
pub use control::command::split_script_line;
pub use control::python::external_module;
pub use diff::{Diff, DiffSide, PUBLIC_VALUES};
pub use facts::facts;
pub(crate) use system::reboot::is_reboot;
pub use types::{
    FetchItem, FetchItemKind, HostState, LocalContent, LocalFile, LocalTree, ModuleInput,
    ModulePlan, ModuleSpec, PlanError, PythonArchive, PythonModule, TreeFile, Wait, WaitCondition,
};

/// All modules, sorted by name.
static BUILT_IN_MODULES: &[&ModuleSpec] = &[
    &control::runner_modules::ADD_HOST,
    &system::alternatives::ALTERNATIVES,
    &packages::apt::APT,
    &packages::signing_keys::APT_KEY,
    &packages::apt_repository::APT_REPOSITORY,
    &files::assemble::ASSEMBLE,
    &control::assert::ASSERT,
    &control::async_status::ASYNC_STATUS,
    &cluster::authorities::AUTHORITIES,
    &system::authorized_key::AUTHORIZED_KEY,
    &cluster::binary::BINARY,
    &files::blockinfile::BLOCKINFILE,
    &control::command::COMMAND,
    &files::copy::COPY,
    &system::cron::CRON,
    &control::messages::DEBUG,
    &packages::dnf::DNF,
    &packages::dnf::DNF5,
    &control::messages::FAIL,
    &files::fetch::FETCH,
    &files::file::FILE,
    &files::find::FIND,
    &network::firewalld::FIREWALLD,
    &system::setup::GATHER_FACTS,
    &network::get_url::GET_URL,
    &system::getent::GETENT,
    &network::git::GIT,
    &system::group::GROUP,
    &control::runner_modules::GROUP_BY,
    &system::hostname::HOSTNAME,
    &control::runner_modules::IMPORT_ROLE,
    &control::runner_modules::IMPORT_TASKS,
    &control::runner_modules::INCLUDE_ROLE,
    &control::runner_modules::INCLUDE_TASKS,
    &control::runner_modules::INCLUDE_VARS,
    &files::ini_file::INI_FILE,
    &network::iptables::IPTABLES,
    &cluster::kernel::KERNEL,
    &cluster::query::QUERY,
    &network::known_hosts::KNOWN_HOSTS,
    &cluster::kube_maintenance::KUBE_MAINTENANCE,
    &cluster::kube_manifests::KUBE_MANIFESTS,
    &cluster::kube_nodes::KUBE_NODES,
    &cluster::kube_object::KUBE_OBJECT,
    &files::lineinfile::LINEINFILE,
    &cluster::member::MEMBER,
    &control::meta::META,
    &system::modprobe::MODPROBE,
    &system::mount::MOUNT,
    &cluster::node_disruption::NODE_DISRUPTION,
    &packages::package::PACKAGE,
    &system::installed_facts::PACKAGE_FACTS,
    &packages::pacman::PACMAN,
    &control::meta::PAUSE,
    &system::setup::PING,
    &cluster::pod_probe::POD_PROBE,
    &control::command::RAW,
    &cluster::ready::READY,
    &system::reboot::REBOOT,
    &files::replace::REPLACE,
    &packages::signing_keys::RPM_KEY,
    &control::command::SCRIPT,
    &system::selinux::SEBOOLEAN,
    &system::selinux::SELINUX,
    &system::service::SERVICE,
    &system::installed_facts::SERVICE_FACTS,
    &control::messages::SET_FACT,
    &control::runner_modules::SET_STATS,
    &system::setup::SETUP,
    &control::command::SHELL,
    &files::stat::SLURP,
    &files::stat::STAT,
    &files::synchronize::SYNCHRONIZE,
    &system::sysctl::SYSCTL,
    &system::service::SYSTEMD,
    &system::service::SYSTEMD_SERVICE,
    &files::tempfile::TEMPFILE,
    &files::copy::TEMPLATE,
    &system::hostname::TIMEZONE,
    &cluster::token::TOKEN,
    &network::ufw::UFW,
    &files::unarchive::UNARCHIVE,
    &network::uri::URI,
    &system::user::USER,
    &control::runner_modules::VALIDATE_ARGUMENT_SPEC,
    &network::wait_for::WAIT_FOR,
    &network::wait_for::WAIT_FOR_CONNECTION,
    &packages::dnf::YUM,
    &packages::yum_repository::YUM_REPOSITORY,
];

/// The collection prefixes that may qualify the name of a built-in module.
const COLLECTIONS: &[&str] =
    &["ansible.builtin.", "ansible.legacy.", "ansible.posix.", "community.general.", "k3sup."];

/// Finds a built-in module by its short name or its fully qualified name (`ansible.builtin.copy`).
pub fn find(name: &str) -> Option<&'static ModuleSpec> {
    let short = COLLECTIONS.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    BUILT_IN_MODULES.iter().find(|spec| spec.name == short).copied()
}

/// Returns the sorted names of all modules.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    BUILT_IN_MODULES.iter().map(|spec| spec.name)
}

#[cfg(test)]
pub(crate) mod argument_audit;
#[cfg(test)]
mod test_host;
#[cfg(test)]
mod tests;
