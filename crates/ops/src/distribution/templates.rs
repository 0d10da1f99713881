//! The templates of the files on a host.

use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::layout::Role;

use crate::render::HostFile;

/// Selects templates.
pub(crate) trait Templates {
    /// Returns the template of `file` on a host with `role`.
    fn template(&self, file: HostFile, role: Option<Role>) -> String {
        file.template(role)
    }

    /// Returns caveats about `file` as rendered for `host`.
    fn render_notes(&self, _file: HostFile, _host: &Host) -> Vec<&'static str> {
        Vec::new()
    }
}
