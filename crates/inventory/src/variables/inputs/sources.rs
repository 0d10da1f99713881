//! The files, definitions and lookups from which an inventory's values come.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{Node, SourcePosition};
use k3sup_rs_template::{InputTrace, LookupOutcome};

use super::super::super::model::Inventory;
use super::super::super::origin::InventoryOrigin;
use super::super::super::resolve::COMMAND_LINE;
use super::super::catalog;
use super::{InputKind, InventoryInput};
use crate::InventoryDocument;

/// The lookups whose term is a path, which is no secret.
const FILE_LOOKUPS: [&str; 5] = ["file", "fileglob", "first_found", "password", "unvault"];

pub(super) struct SourceIndex<'a> {
    origin: &'a InventoryOrigin,
    pub(super) trace: Option<&'a InputTrace>,
    /// The absolute path of the first inventory's directory.
    directory: Option<PathBuf>,
    /// The positions of the definitions that give a host of the cluster a value.
    reached: BTreeSet<&'a SourcePosition>,
    /// The keys that lead to each definition, by its position and name.
    definitions: BTreeMap<(SourcePosition, String), String>,
}

impl<'a> SourceIndex<'a> {
    pub(super) fn new(inventory: &'a Inventory, origin: &'a InventoryOrigin) -> Self {
        let marks =
            || inventory.hosts.iter().filter(|it| it.role.is_some()).flat_map(|it| &it.marks);
        // The components lack a trailing slash.
        let absolute_directory = |path| {
            Some(std::path::absolute(Path::new(".").join(path)).ok()?.components().collect())
        };
        let mut index = Self {
            origin,
            trace: inventory.outside.as_ref().and_then(|context| context.trace()),
            directory: origin.directories.first().and_then(absolute_directory),
            reached: marks().map(|(_, mark)| mark).collect(),
            definitions: BTreeMap::new(),
        };
        let names = marks().map(|(name, _)| name.as_str()).filter(|it| !it.starts_with("ansible_"));
        let names = names.chain(catalog::all().map(|it| it.name)).collect();
        for file in origin.sources.documents() {
            index.add_definitions(file.document.root(), "", &names);
        }
        index
    }

    /// Recursion is bounded by the parser's depth limit.
    fn add_definitions(&mut self, node: &Node, parents: &str, names: &BTreeSet<&str>) {
        for entry in node.as_map().unwrap_or_default() {
            let keys = format!("{parents}{}", entry.key);
            let is_variable = names.contains(&*entry.key);
            if !(is_variable && self.reached.contains(&entry.key_mark)) {
                self.add_definitions(&entry.value, &format!("{keys}."), names);
            }
            if is_variable {
                self.definitions.insert((entry.key_mark.clone(), entry.key.to_string()), keys);
            }
        }
    }

    pub(super) fn keys_to(&self, mark: &SourcePosition, name: &str) -> String {
        self.definitions
            .get(&(mark.clone(), name.to_owned()))
            .map_or(name, String::as_str)
            .to_owned()
    }

    pub(super) fn is_extra(&self, name: &str) -> bool {
        self.origin.sources.extra.contains_key(name)
    }

    pub(super) fn is_encrypted(&self, mark: &SourcePosition) -> bool {
        // The variables that SOPS has left readable are a second document of the same name.
        let parts = || self.documents().filter(|file| *file.name == *mark.file);
        let readable = parts().filter(|file| !file.secret);
        let mut entries = readable.flat_map(|it| it.document.root().as_map().unwrap_or_default());
        parts().any(|file| file.secret) && !entries.any(|entry| entry.key_mark == *mark)
    }

    /// Returns the inventory's files, and those of the command line.
    fn documents(&self) -> impl Iterator<Item = &'a InventoryDocument> {
        self.origin.sources.documents().chain(&self.origin.extra_documents)
    }

    /// Returns the name for [`InventoryInput::file`].
    pub(super) fn file_of(&self, mark: &SourcePosition) -> Option<String> {
        match &*mark.file {
            COMMAND_LINE => None,
            file if file == self.origin.sources.file => Some(String::new()),
            file => {
                let path = std::path::absolute(file).ok()?;
                let relative = self.directory.as_ref().and_then(|it| path.strip_prefix(it).ok());
                Some(relative.or(path.file_name().map(Path::new))?.display().to_string())
            }
        }
    }

    /// Removes the inventory's directory from the paths in `text`, because each operator has another.
    pub(super) fn portable(&self, text: &str) -> String {
        match &self.directory {
            Some(path) if path.parent().is_some() => {
                text.replace(&format!("{}/", path.display()), "")
            }
            _ => text.to_owned(),
        }
    }

    /// Returns the inputs that belong to no host.
    pub(super) fn inputs(&self) -> Vec<InventoryInput> {
        let roots = self.documents().map(|file| file.document.root());
        let mut inputs = Vec::new();
        for root in roots.filter(|root| !root.is_null()) {
            self.locate_lookups(root);
            inputs.extend(
                self.file_of(&root.mark).map(|it| InventoryInput::new(InputKind::File, it, None)),
            );
        }
        for ((mark, name), keys) in
            self.definitions.iter().filter(|it| !self.reached.contains(&it.0.0))
        {
            let input = InventoryInput::new(InputKind::Unreached, name.clone(), Some(mark.clone()));
            inputs.push(InventoryInput {
                file: self.file_of(mark),
                definition: keys.clone(),
                ..input
            });
        }
        for ((lookup, term), traced) in self.trace.map_or_default(InputTrace::lookups) {
            let term = self.portable(&term);
            let name = match lookup.as_str() {
                "env" => format!("the environment variable `{term}`"),
                name if FILE_LOOKUPS.contains(&name) => format!("the `{name}` lookup of {term}"),
                name => format!("the `{name}` lookup"),
            };
            let (kind, value) = match traced.outcome {
                LookupOutcome::Nothing => (InputKind::EmptyLookup, Secret::new(term)),
                LookupOutcome::Value => (InputKind::Lookup, Secret::new(term)),
                LookupOutcome::Password(password) => (InputKind::Password, password),
            };
            inputs.push(InventoryInput {
                value,
                definition: lookup,
                ..InventoryInput::new(kind, name, traced.position)
            });
        }
        inputs
    }

    fn locate_lookups(&self, node: &Node) {
        if let Some((trace, text)) = self.trace.zip(node.as_str().filter(|it| it.contains('{'))) {
            trace.locate(text, &node.mark);
        }
        let values = node.as_map().unwrap_or_default().iter().map(|entry| &entry.value);
        values.chain(node.as_seq().unwrap_or_default()).for_each(|it| self.locate_lookups(it));
    }
}
