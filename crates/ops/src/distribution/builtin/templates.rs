//! The templates of the built-in node.

use k3sup_rs_ansible::inventory::Host;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::Failure;

use super::Builtin;
use crate::distribution::templates::Templates;
use crate::render::HostFile;

impl Templates for Builtin {
    fn template(&self, file: HostFile, role: Option<Role>) -> String {
        file.template(role)
    }

    fn template_vars(&self, _host: &Host) -> Result<Vec<(String, Var)>, Failure> {
        Ok(Vec::new())
    }

    fn render_note(&self, _file: HostFile, _host: &Host) -> Option<&'static str> {
        None
    }
}
