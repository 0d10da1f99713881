//! The templates of the files on a host.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_cluster::layout::Role;

use crate::render::HostFile;

/// Selects templates.
pub(crate) trait Templates {
    /// Returns the template of `file` on a host with `role`.
    fn template(&self, file: HostFile, role: Option<Role>) -> String;

    /// Returns caveats about `file` as rendered for `host`.
    fn render_notes(&self, file: HostFile, host: &Host) -> Vec<&'static str>;
}
