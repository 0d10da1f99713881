//! Finds the place where a host's variable is written.

use std::collections::BTreeMap;

use k3sup_rs_core::yaml::{Document, Entry, Node, SourcePosition};

use super::super::k3s_ansible::aliases_of;
use super::super::model::Host;
use super::super::source::{InventoryDocument, InventorySources};

/// The place where a variable is written.
#[derive(Clone)]
pub(crate) struct Definition<'a> {
    /// The name as written, which may be an alias.
    pub(crate) name: &'a str,
    /// The position of the name.
    pub(crate) mark: SourcePosition,
    /// The value and its document. An extra variable that a program has set has none.
    pub(super) source: Option<(&'a Node, &'a Document)>,
}

impl<'a> Definition<'a> {
    /// Returns the original text of a number or boolean, if that is unusual.
    pub(crate) fn spelling(&self) -> Option<&'a str> {
        self.source.and_then(|(node, document)| document.spelling(node))
    }
}

type Located<'a> = (&'a Entry, &'a Document);

/// The entries of all documents of an inventory.
pub(crate) struct Definitions<'a> {
    sources: &'a InventorySources,
    by_position: BTreeMap<(SourcePosition, &'a str), Located<'a>>,
    extra: BTreeMap<&'a str, Located<'a>>,
}

impl<'a> Definitions<'a> {
    /// Indexes `sources` and the documents from which its extra variables were read.
    pub(crate) fn new(sources: &'a InventorySources, extra: &'a [InventoryDocument]) -> Self {
        let mut definitions =
            Self { sources, by_position: BTreeMap::new(), extra: BTreeMap::new() };
        for file in sources.documents() {
            definitions.index(file.document.root(), &file.document);
        }
        for InventoryDocument { document, .. } in extra {
            let entries = document.root().as_map().unwrap_or_default().iter();
            definitions.extra.extend(entries.map(|entry| (&*entry.key, (entry, document))));
        }
        definitions
    }

    /// Recursion is bounded by the parser's depth limit.
    fn index(&mut self, node: &'a Node, document: &'a Document) {
        for entry in node.as_map().unwrap_or_default() {
            self.by_position.insert((entry.key_mark.clone(), &*entry.key), (entry, document));
            self.index(&entry.value, document);
        }
    }

    /// Returns the definition that gives the variable `name` its value on `host`.
    pub(crate) fn find<'b>(&'b self, host: &Host, name: &'b str) -> Option<Definition<'b>> {
        let Some(mark) = host.marks.get(name) else {
            host.vars.get(name)?;
            return aliases_of(name).find_map(|alias| self.find(host, alias));
        };
        let located = if self.sources.extra.contains_key(name) {
            self.extra.get(name).copied()
        } else {
            let by_position: &BTreeMap<(SourcePosition, &'b str), Located<'b>> = &self.by_position;
            by_position.get(&(mark.clone(), name)).copied()
        };
        Some(Definition {
            name,
            mark: located.map_or(mark, |(entry, _)| &entry.key_mark).clone(),
            source: located.map(|(entry, document)| (&entry.value, document)),
        })
    }
}
