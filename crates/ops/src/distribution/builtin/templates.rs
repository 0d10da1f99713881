//! The templates of the built-in node.

use super::Builtin;
use crate::cluster::layout::Role;
use crate::distribution::templates::Templates;
use crate::error::Failure;
use crate::inventory::Host;
use crate::render::HostFile;
use crate::template::Var;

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
