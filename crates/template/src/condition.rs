//! The truthiness of values in conditions.

use minijinja::value::{Value, ValueKind};

use super::error::{ErrorKind, TemplateError};

/// Returns whether `value` is true in a condition.
///
/// A string that reads as false is rejected: Ansible treats `"false"` as true, which is never
/// intended.
pub(super) fn is_truthy(value: &Value) -> Result<bool, TemplateError> {
    match value.kind() {
        ValueKind::Bool | ValueKind::Number | ValueKind::None => Ok(value.is_true()),
        ValueKind::String => {
            let text = value.as_str().unwrap_or_default();
            if reads_as_false(text) {
                Err(TemplateError::new(
                    ErrorKind::Other,
                    "the condition is a string that looks like a boolean; append `| bool`",
                ))
            } else {
                Ok(!text.is_empty())
            }
        }
        ValueKind::Seq | ValueKind::Map | ValueKind::Iterable | ValueKind::Bytes => {
            Ok(value.len() != Some(0))
        }
        _ => Err(TemplateError::new(
            ErrorKind::Other,
            "the condition is not a plain value: expected a boolean, number, string, list or \
             mapping",
        )),
    }
}

fn reads_as_false(text: &str) -> bool {
    matches!(text.trim().to_ascii_lowercase().as_str(), "false" | "no" | "off" | "0")
}
