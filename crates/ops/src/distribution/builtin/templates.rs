//! The templates of the built-in node.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_cluster::layout::Role;

use super::Builtin;
use crate::distribution::templates::Templates;
use crate::render::HostFile;

impl Templates for Builtin {
    fn template(&self, file: HostFile, role: Option<Role>) -> String {
        file.template(role)
    }

    fn render_notes(&self, _file: HostFile, _host: &Host) -> Vec<&'static str> {
        Vec::new()
    }
}
