//! Variables that a host must not set.

use k3sup_rs_inventory::CONNECTION_VARIABLES;
use k3sup_rs_template::{ErrorKind, TemplateError};

use crate::modules::ModuleSpec;

/// Variables that identify a host or determine where the control node looks for files.
const ENGINE_VARIABLES: [&str; 17] = [
    "ansible_facts",
    "ansible_playbook_python",
    "ansible_rsync_path",
    "ansible_search_path",
    "ansible_shell_executable",
    "ansible_shell_type",
    "group_names",
    "groups",
    "hostvars",
    "inventory_dir",
    "inventory_file",
    "inventory_hostname",
    "inventory_hostname_short",
    "omit",
    "playbook_dir",
    "role_path",
    "vars",
];

/// Returns whether the variable `name` determines where or as whom tasks run, or which files of the
/// control node are read. This includes the variables that Ansible removes from facts
/// (`clean_facts` in ansible-core 2.19).
pub fn is_restricted_variable(name: &str) -> bool {
    let is_setting = |setting: &str| {
        ["become_", "sudo_", "su_", "doas_"].iter().any(|prefix| setting.starts_with(prefix))
            || setting.ends_with("_interpreter")
            || (setting.starts_with("ssh_") && !setting.starts_with("ssh_host_key_"))
    };
    CONNECTION_VARIABLES.contains(&name)
        || ENGINE_VARIABLES.contains(&name)
        || name.strip_prefix("ansible_").is_some_and(is_setting)
}

/// Refuses `name`, which came from untrusted data, if `set_fact` would set a restricted variable with it.
pub(super) fn check_untrusted_name(spec: &ModuleSpec, name: &str) -> Result<(), TemplateError> {
    if spec.name != "set_fact" || !is_restricted_variable(name) {
        return Ok(());
    }
    let message = format!(
        "the name `{name}` comes from untrusted data, such as a host's output; to set this \
         variable, write its name in the task"
    );
    Err(TemplateError { kind: ErrorKind::Other, line: None, message })
}
