//! The parsed YAML tree.

use std::sync::Arc;

use super::finding::{SourceDiagnostic, SourcePosition};

/// The only key of the mapping that represents a `!vault` string; its value is the ciphertext.
/// Ansible uses the same key in its JSON.
pub const VAULT_KEY: &str = "__ansible_vault";

/// The only key of the mapping that represents an `!unsafe` value, whose strings are not templated.
pub const UNSAFE_KEY: &str = "__ansible_unsafe";

/// A value and its source position.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The value.
    pub value: Value,
    /// The position at which the value starts.
    pub mark: SourcePosition,
}

/// The value of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Null: `~`, `null`, or an empty value.
    Null,
    /// `true`, `yes`, `on` and their opposites.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    String(String),
    /// A list.
    Seq(Vec<Node>),
    /// A mapping in source order, without duplicate keys.
    Map(Vec<Entry>),
}

impl Value {
    /// Returns whether this is a number or boolean whose usual text differs from `text`.
    pub(super) fn differs_from(&self, text: &str) -> bool {
        match self {
            Self::Bool(value) => value.to_string() != text,
            Self::Int(value) => value.to_string() != text,
            Self::Float(value) => format!("{value:?}") != text,
            Self::Null | Self::String(_) | Self::Seq(_) | Self::Map(_) => false,
        }
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The key as written; `1` and `yes` stay the strings `1` and `yes`.
    pub key: Arc<str>,
    /// The position of the key.
    pub key_mark: SourcePosition,
    /// The value.
    pub value: Node,
}

impl Node {
    /// Describes the value's type, as a phrase to print after "found".
    pub fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Bool(_) => "a boolean",
            Value::Int(_) => "an integer",
            Value::Float(_) => "a number",
            Value::String(_) => "a string",
            Value::Seq(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }

    /// Returns whether the value is null.
    pub fn is_null(&self) -> bool {
        self.value == Value::Null
    }

    /// Returns the value if it is a string.
    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the items if the value is a list.
    pub fn as_seq(&self) -> Option<&[Node]> {
        match &self.value {
            Value::Seq(items) => Some(items),
            _ => None,
        }
    }

    /// Returns the entries if the value is a mapping.
    pub fn as_map(&self) -> Option<&[Entry]> {
        match &self.value {
            Value::Map(entries) => Some(entries),
            _ => None,
        }
    }

    /// Returns the value of `key` in a mapping.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entry(key).map(|entry| &entry.value)
    }

    /// Returns the entry of `key` in a mapping.
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.as_map()?.iter().find(|entry| &*entry.key == key)
    }

    /// Returns the entries of a mapping, or none for null. For any other value, fails with a
    /// finding that `what` must be a mapping.
    pub fn expect_map(&self, what: &str) -> Result<&[Entry], SourceDiagnostic> {
        match &self.value {
            Value::Map(entries) => Ok(entries),
            Value::Null => Ok(&[]),
            _ => Err(self.finding(format!("{what} must be a mapping, found {}", self.kind()))),
        }
    }

    /// Creates a finding at this node.
    pub fn finding(&self, message: impl Into<String>) -> SourceDiagnostic {
        self.mark.finding(message)
    }

    /// Converts the value to JSON, dropping positions. Numbers that JSON cannot represent (`.inf`,
    /// `.nan`) become strings.
    pub fn to_json(&self) -> serde_json::Value {
        use serde_json::Value as Json;
        match &self.value {
            Value::Null => Json::Null,
            Value::Bool(value) => Json::Bool(*value),
            Value::Int(value) => Json::from(*value),
            Value::Float(value) => serde_json::Number::from_f64(*value)
                .map_or_else(|| Json::String(value.to_string()), Json::Number),
            Value::String(text) => Json::String(text.clone()),
            Value::Seq(items) => Json::Array(items.iter().map(Node::to_json).collect()),
            Value::Map(entries) => Json::Object(
                entries.iter().map(|e| (e.key.to_string(), e.value.to_json())).collect(),
            ),
        }
    }
}
