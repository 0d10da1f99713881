//! What an inventory is made of, already read and parsed, before anything is understood.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::template::Outside;
use k3sup_rs_core::yaml::{Document, Finding};

use super::extra::ExtraVars;

/// A parsed file.
#[derive(Clone, Debug)]
pub struct Source {
    /// The file's name, as findings show it.
    pub name: String,
    /// Its content.
    pub document: Document,
    /// It was encrypted: all in it is secret.
    pub secret: bool,
}

impl Source {
    /// A file that is no secret.
    pub fn new(name: impl Into<String>, document: Document) -> Self {
        Self { name: name.into(), document, secret: false }
    }
}

/// The files of variables in one directory.
#[derive(Clone, Debug, Default)]
pub struct VarsFiles {
    /// By group: the files of `group_vars`, in order.
    pub groups: BTreeMap<String, Vec<Source>>,
    /// By host: the files of `host_vars`, in order.
    pub hosts: BTreeMap<String, Vec<Source>>,
}

/// All that an inventory is made of.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The inventory's files, in order.
    pub inventory: Vec<Source>,
    /// `group_vars` and `host_vars` beside each part of the inventory, in order.
    pub beside_inventory: Vec<VarsFiles>,
    /// Those beside the playbook, which win.
    pub beside_playbook: VarsFiles,
    /// What `-e` gave.
    pub extra: ExtraVars,
    /// The inventory's path, as a person gave it.
    pub file: String,
    /// Absolute paths of the files by their names, for `inventory_file` and `inventory_dir`.
    pub paths: BTreeMap<String, String>,
    /// The inventory comes with the program.
    pub built_in: bool,
    /// What variables may ask of this machine.
    pub outside: Option<Arc<dyn Outside>>,
    /// Findings that already came up while reading and do not stop anything.
    pub warnings: Vec<Finding>,
}
