//! The templates of the files on a host.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::Failure;

use crate::render::HostFile;

/// Selects templates and their variables.
pub(crate) trait Templates {
    /// Returns the template of `file` on a host with `role`.
    fn template(&self, file: HostFile, role: Option<Role>) -> String;

    /// Returns the variables that the playbooks would set for the templates of `host`.
    fn template_vars(&self, host: &Host) -> Result<Vec<(String, Var)>, Failure>;

    /// Returns a caveat about `file` as rendered for `host`.
    fn render_note(&self, file: HostFile, host: &Host) -> Option<&'static str>;
}
