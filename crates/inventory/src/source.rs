//! The parsed but unresolved sources of an inventory.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_core::yaml::{Document, SourceDiagnostic};
use k3sup_rs_template::LookupContext;

use super::extra::ExtraVars;

/// A parsed file.
#[derive(Clone, Debug)]
pub struct InventoryDocument {
    /// The file name shown in diagnostics.
    pub name: String,
    /// The parsed content.
    pub document: Document,
    /// Whether the file was encrypted, which makes all its values secret.
    pub secret: bool,
}

impl InventoryDocument {
    /// Creates an unencrypted source.
    pub fn new(name: impl Into<String>, document: Document) -> Self {
        Self { name: name.into(), document, secret: false }
    }
}

/// The variable files in one directory.
#[derive(Clone, Debug, Default)]
pub struct VarsFiles {
    /// The `group_vars` files of each group, in order.
    pub groups: BTreeMap<String, Vec<InventoryDocument>>,
    /// The `host_vars` files of each host, in order.
    pub hosts: BTreeMap<String, Vec<InventoryDocument>>,
}

/// All sources of an inventory.
#[derive(Clone, Debug, Default)]
pub struct InventorySources {
    /// The inventory's files, in order.
    pub inventory: Vec<InventoryDocument>,
    /// The `group_vars` and `host_vars` next to each inventory source, in order.
    pub beside_inventory: Vec<VarsFiles>,
    /// The variable files next to the playbook, which take precedence.
    pub beside_playbook: VarsFiles,
    /// The variables from `-e`.
    pub extra: ExtraVars,
    /// The first inventory path as given by the user.
    pub file: String,
    /// Absolute paths of the files by their names, for `inventory_file` and `inventory_dir`.
    pub paths: BTreeMap<String, String>,
    /// Whether the inventory is built in.
    pub built_in: bool,
    /// Access to the control node for templates.
    pub outside: Option<Arc<dyn LookupContext>>,
    /// Non-fatal diagnostics from reading the files.
    pub warnings: Vec<SourceDiagnostic>,
}

impl InventorySources {
    /// Iterates over the inventory's files and the files of variables.
    pub(super) fn documents(&self) -> impl Iterator<Item = &InventoryDocument> {
        let directories = self.beside_inventory.iter().chain([&self.beside_playbook]);
        let vars_files = directories.flat_map(|it| it.groups.values().chain(it.hosts.values()));
        self.inventory.iter().chain(vars_files.flatten())
    }
}
