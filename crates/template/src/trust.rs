//! Distinguishes text that a playbook's author wrote from data that came from elsewhere.

use k3sup_rs_core::yaml::UNSAFE_KEY;
use serde_json::{Map, Value as Json};

use super::evaluate::is_template;

/// Whether a value may be evaluated as code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The value derives only from text in playbooks, inventories and the command line.
    Trusted,
    /// The value derives in part from data: a result, a fact, a lookup, or text tagged `!unsafe`.
    Untrusted,
}

/// Tags `value` as `!unsafe`: evaluating the result gives `value` unchanged, as untrusted data.
pub fn tagged_unsafe(value: Json) -> Json {
    Json::Object(Map::from_iter([(UNSAFE_KEY.to_owned(), value)]))
}

/// Returns the content of a value that is tagged `!unsafe`.
pub fn unsafe_content(value: &Json) -> Option<&Json> {
    value.as_object().filter(|map| map.len() == 1)?.get(UNSAFE_KEY)
}

/// Tags every string in `value` that looks like a template as `!unsafe`, so that data from a host can
/// be written into an inventory. Everything else keeps its shape.
pub fn with_templates_disabled(value: Json) -> Json {
    match value {
        Json::Array(items) => items.into_iter().map(with_templates_disabled).collect(),
        Json::Object(map) => Json::Object(
            map.into_iter().map(|(key, item)| (key, with_templates_disabled(item))).collect(),
        ),
        text if is_template(&text) => tagged_unsafe(text),
        other => other,
    }
}
