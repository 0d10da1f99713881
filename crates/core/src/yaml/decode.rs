//! Deserializes typed values from a YAML tree, with errors that point at the offending key or
//! value.

use serde::de::DeserializeOwned;
use serde_path_to_error::{Path, Segment};

use super::finding::{SourceDiagnostic, did_you_mean};
use super::node::{Entry, Node, Value};

impl Node {
    /// Deserializes the tree as a `T`.
    ///
    /// An error points at the unknown key (with a "did you mean" hint) or at the invalid value. It
    /// never includes the value, which may be a secret.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, SourceDiagnostic> {
        serde_path_to_error::deserialize(self.to_serde_yaml()).map_err(|error| {
            let message = error.inner().to_string();
            self.to_diagnostic(error.path(), &message)
        })
    }

    fn to_serde_yaml(&self) -> serde_yaml::Value {
        use serde_yaml::Value as Yaml;
        match &self.value {
            Value::Null => Yaml::Null,
            Value::Bool(value) => Yaml::Bool(*value),
            Value::Int(value) => Yaml::Number((*value).into()),
            Value::Float(value) => Yaml::Number((*value).into()),
            Value::String(text) => Yaml::String(text.clone()),
            Value::Seq(items) => Yaml::Sequence(items.iter().map(Node::to_serde_yaml).collect()),
            Value::Map(entries) => Yaml::Mapping(
                entries
                    .iter()
                    .map(|e| (Yaml::String(e.key.to_string()), e.value.to_serde_yaml()))
                    .collect(),
            ),
        }
    }

    fn to_diagnostic(&self, path: &Path, message: &str) -> SourceDiagnostic {
        let (node, key) = self.follow_path(path);
        if let Some((field, expected)) = parse_unknown_field(message) {
            // The path ends at the unknown key itself or at the mapping that holds it.
            let entry = key.filter(|entry| &*entry.key == field).or_else(|| node.entry(field));
            let mark = entry.map_or(&node.mark, |entry| &entry.key_mark);
            let diagnostic = mark.finding(format!("unknown key `{field}`"));
            return match did_you_mean(field, expected.iter().copied()) {
                Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
                None if expected.is_empty() => diagnostic.hint("no keys are allowed here"),
                None => diagnostic.hint(format!("known keys: {}", expected.join(", "))),
            };
        }
        if let Some(field) = message.strip_prefix("missing field ") {
            return node.finding(format!("the key {field} is missing"));
        }
        let subject = key.map_or_default(|entry| format!("`{}`: ", entry.key));
        let actual_kind = node.kind();
        match parse_type_mismatch(message) {
            Some(("invalid type", expected)) => {
                let diagnostic =
                    node.finding(format!("{subject}expected {expected}, found {actual_kind}"));
                let number_for_text = expected.contains("string")
                    && matches!(node.value, Value::Bool(_) | Value::Int(_) | Value::Float(_));
                if number_for_text { diagnostic.hint("write it in quotes") } else { diagnostic }
            }
            Some((_, expected)) => {
                node.finding(format!("{subject}expected {expected}, the value does not fit"))
            }
            None => node.finding(format!("{subject}{message}")),
        }
    }

    /// Follows `path` as far as possible. Returns the node reached and the last mapping entry on
    /// the way.
    fn follow_path(&self, path: &Path) -> (&Node, Option<&Entry>) {
        let mut node = self;
        let mut last = None;
        for segment in path {
            let next = match segment {
                Segment::Map { key } | Segment::Enum { variant: key } => {
                    node.entry(key).map(|entry| {
                        last = Some(entry);
                        &entry.value
                    })
                }
                Segment::Seq { index } => node.as_seq().and_then(|items| items.get(*index)),
                Segment::Unknown => None,
            };
            match next {
                Some(next) => node = next,
                None => break,
            }
        }
        (node, last)
    }
}

/// Parses serde's "unknown field `x`, expected one of `a`, `b`".
fn parse_unknown_field(message: &str) -> Option<(&str, Vec<&str>)> {
    let mut quoted = message.strip_prefix("unknown field ")?.split('`').skip(1).step_by(2);
    Some((quoted.next()?, quoted.collect()))
}

/// Parses serde's "invalid type: string "text", expected a number", dropping the value.
fn parse_type_mismatch(message: &str) -> Option<(&str, &str)> {
    let (error_kind, rest) = message.split_once(": ")?;
    if !matches!(error_kind, "invalid type" | "invalid value") {
        return None;
    }
    let (_, expected) = rest.rsplit_once(", expected ")?;
    Some((error_kind, expected))
}
