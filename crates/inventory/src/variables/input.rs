//! A value that is being checked, together with its origin.

use k3sup_rs_core::yaml::{Document, Entry, Node, SourcePosition, UNSAFE_KEY, VAULT_KEY};
use serde_json::Value as Json;

/// A variable's value, or a part of it.
#[derive(Clone)]
pub(super) struct Input<'a> {
    pub(super) value: &'a Json,
    /// The name in messages, such as `snapshot.s3.bucket`.
    pub(super) path: String,
    /// The position of the value, or of the closest enclosing value that has one.
    pub(super) mark: SourcePosition,
    /// The node from which the value was read.
    pub(super) node: Option<&'a Node>,
    /// The document of `node`, unless the value has changed since it was read.
    pub(super) document: Option<&'a Document>,
    /// The position of the string in which the value is written as YAML, if it is.
    pub(super) enclosing_text: Option<EnclosingText>,
}

/// A string that contains YAML.
#[derive(Clone)]
pub(super) struct EnclosingText {
    mark: SourcePosition,
    /// Whether the string's lines are lines of the file, as in a `|` block.
    is_block: bool,
}

impl<'a> Input<'a> {
    /// Returns the original text of a number or boolean, if that is unusual.
    pub(super) fn spelling(&self) -> Option<&'a str> {
        self.document?.spelling(self.node?)
    }

    /// Returns a scalar as the text that the user wrote.
    pub(super) fn text(&self) -> Option<String> {
        match self.value {
            Json::Null | Json::Array(_) | Json::Object(_) => None,
            scalar => Some(self.spelling().map_or_else(|| scalar_text(scalar), str::to_owned)),
        }
    }

    /// Describes the value's type, as a phrase to print after "found".
    pub(super) fn kind(&self) -> &'static str {
        match self.value {
            Json::Null => "nothing",
            Json::Bool(_) => "a boolean",
            Json::Number(_) => "a number",
            Json::String(_) => "text",
            Json::Array(_) => "a list",
            Json::Object(_) => "a mapping",
        }
    }

    /// Returns the items of a list.
    pub(super) fn items(&self) -> Vec<Self> {
        let nodes = self.node.and_then(Node::as_seq).unwrap_or_default();
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(index, value)| self.part(value, nodes.get(index), self.path.clone())).collect()
    }

    /// Returns the entries of a mapping: each key, its position and its value.
    pub(super) fn entries(&self) -> Vec<(&'a str, SourcePosition, Self)> {
        let part = |(key, value): (&'a String, &'a Json)| {
            let entry: Option<&'a Entry> = self.node.and_then(|node| node.entry(key));
            let mark = self.locate(entry.map(|entry| &entry.key_mark));
            let path = format!("{}.{key}", self.path);
            (key.as_str(), mark, self.part(value, entry.map(|entry| &entry.value), path))
        };
        self.value.as_object().into_iter().flatten().map(part).collect()
    }

    /// Returns an input for `value`, which was derived from this one.
    pub(super) fn derived<'b>(&self, value: &'b Json) -> Input<'b> {
        let (path, mark) = (self.path.clone(), self.mark.clone());
        Input { value, path, mark, node: None, document: None, enclosing_text: None }
    }

    /// Returns an input for `value`, the content of `document`, which was parsed from this string.
    pub(super) fn parsed<'b>(&self, value: &'b Json, document: &'b Document) -> Input<'b> {
        let is_block = self.node.and_then(Node::as_str).is_some_and(|text| text.contains('\n'));
        Input {
            node: Some(document.root()),
            document: Some(document),
            enclosing_text: Some(EnclosingText { mark: self.mark.clone(), is_block }),
            ..self.derived(value)
        }
    }

    fn part(&self, value: &'a Json, node: Option<&'a Node>, path: String) -> Self {
        let mark = self.locate(node.map(|node| &node.mark));
        let enclosing_text = self.enclosing_text.clone();
        Self { value, path, mark, node, document: self.document, enclosing_text }
    }

    /// Converts a position in the node's document to one in the user's file.
    fn locate(&self, mark: Option<&SourcePosition>) -> SourcePosition {
        match (mark, &self.enclosing_text) {
            (Some(mark), None) => mark.clone(),
            (Some(inner), Some(EnclosingText { mark, is_block: true })) => SourcePosition {
                line: mark.line + inner.line - 1,
                column: mark.column + inner.column - 1,
                ..mark.clone()
            },
            _ => self.mark.clone(),
        }
    }
}

/// Returns a string as it is, and any other scalar as JSON.
pub(super) fn scalar_text(value: &Json) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns whether `value` itself has to be evaluated: a template, or a `!vault` or `!unsafe` value.
pub(super) fn is_template(value: &Json) -> bool {
    match value {
        Json::String(text) => ["{{", "{%", "{#"].iter().any(|start| text.contains(start)),
        Json::Object(map) => map.contains_key(VAULT_KEY) || map.contains_key(UNSAFE_KEY),
        _ => false,
    }
}

/// Returns whether any part of `value` has to be evaluated.
pub(super) fn contains_template(value: &Json) -> bool {
    is_template(value)
        || value.as_array().is_some_and(|items| items.iter().any(contains_template))
        || value.as_object().is_some_and(|map| map.values().any(contains_template))
}

/// Returns the items of a list, or a single value as one item.
pub(super) fn as_list(value: &Json) -> &[Json] {
    match value {
        Json::Null => &[],
        Json::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}
