//! Parses extra variables from the command line and detects secret variables.

use std::collections::BTreeMap;

use k3sup_rs_core::secret::{Secret, is_secret_name};
use k3sup_rs_core::yaml;
use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value};
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use super::names::is_variable_name;
use super::source::InventoryDocument;

/// Variables that take precedence over all others.
pub type ExtraVars = BTreeMap<String, Json>;

/// The file name shown in diagnostics about the command line.
const COMMAND_LINE: &str = "--extra-vars";

/// Parses an `-e` argument other than `@file`: either `key=value key2='v w'`, whose values are
/// strings as in Ansible, or a YAML or JSON mapping that starts with `{`.
pub(super) fn parse(argument: &str) -> Result<yaml::Document, Vec<SourceDiagnostic>> {
    if argument.trim_start().starts_with('{') {
        return yaml::parse(COMMAND_LINE, argument);
    }
    let mark = SourcePosition::new(COMMAND_LINE, 1, 1);
    let words = shell_words::split(argument)
        .map_err(|_| vec![mark.finding(format!("unclosed quote in `{argument}`"))])?;
    let mut entries: Vec<Entry> = Vec::new();
    for word in words {
        match word.split_once('=') {
            Some((name, value)) if is_variable_name(name) => {
                let value = Node { value: Value::String(value.to_owned()), mark: mark.clone() };
                entries.retain(|entry| &*entry.key != name);
                entries.push(Entry { key: name.into(), key_mark: mark.clone(), value });
            }
            Some((name, _)) => {
                return Err(vec![mark.finding(format!("`{name}` is not a valid variable name"))]);
            }
            // The word may be the end of a secret, so the message omits it.
            None => {
                return Err(vec![
                    mark.finding("expected `name=value`").hint("quote values that contain spaces"),
                ]);
            }
        }
    }
    Ok(yaml::Document::from_root(Node { value: Value::Map(entries), mark }))
}

/// Returns the variables in a YAML document.
pub(super) fn from_document(document: &yaml::Document) -> Result<ExtraVars, Vec<SourceDiagnostic>> {
    let entries =
        document.root().expect_map("extra variables").map_err(|diagnostic| vec![diagnostic])?;
    let mut errors = Vec::new();
    super::tree::check_variable_names(entries, &mut errors);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(entries.iter().map(|e| (e.key.to_string(), e.value.to_json())).collect())
}

/// Converts the values of `extra`. One is secret if the last of the `documents` that defines it was encrypted.
pub(super) fn variables(
    extra: &ExtraVars,
    documents: &[InventoryDocument],
) -> BTreeMap<String, Var> {
    let mut secrecy = BTreeMap::new();
    for InventoryDocument { document, secret, .. } in documents {
        let entries = document.root().as_map().unwrap_or_default();
        secrecy.extend(entries.iter().map(|entry| (&*entry.key, *secret)));
    }
    let convert = |(name, value): (&String, &Json)| {
        let is_secret = secrecy.get(name.as_str()) == Some(&true);
        (
            name.clone(),
            if is_secret { secret_variable(value.clone()) } else { variable(name, value.clone()) },
        )
    };
    extra.iter().map(convert).collect()
}

/// Converts a user-supplied value to a variable. The variable is secret if its name, or a key
/// inside the value, indicates a secret.
pub fn variable(name: &str, value: Json) -> Var {
    if !is_secret_name(name) && !has_password(name, &value) {
        let has_secret = has_secret_inside(&value);
        return if has_secret {
            Var::Sensitive { value, template: true }
        } else {
            Var::Template(value)
        };
    }
    match value {
        Json::String(text) if !(text.contains("{{") || text.contains("{%")) => {
            Var::Secret(Secret::new(text))
        }
        Json::Number(number) => Var::Secret(Secret::new(number.to_string())),
        other => Var::Sensitive { value: other, template: true },
    }
}

/// Converts a value from an encrypted file to a secret variable, regardless of its name.
pub fn secret_variable(value: Json) -> Var {
    match value {
        Json::String(text) if !(text.contains("{{") || text.contains("{%")) => {
            Var::Secret(Secret::new(text))
        }
        other => Var::Sensitive { value: other, template: true },
    }
}

/// Returns whether the value is a datastore URL with credentials, or a string of K3s settings that
/// contains a secret.
fn has_password(name: &str, value: &Json) -> bool {
    const SETTINGS: [&str; 4] =
        ["agent_config_yaml", "extra_agent_args", "extra_server_args", "server_config_yaml"];
    if let Json::Array(items) = value {
        return items.iter().any(|item| has_password(name, item));
    }
    let Some(text) = value.as_str() else { return false };
    let text = text.replace("secrets-encryption", "");
    let has_secret_keyword =
        || ["token", "secret", "vpn-auth"].iter().any(|word| text.contains(word));
    match name {
        "datastore_endpoint" => text.contains('@'),
        _ if SETTINGS.contains(&name) => {
            has_secret_keyword() || text.contains("://") && text.contains('@')
        }
        _ => false,
    }
}

/// Returns whether a mapping in `value` has a string or number under a secret key name. Recursion
/// is bounded by the parser's depth limit.
fn has_secret_inside(value: &Json) -> bool {
    match value {
        Json::Array(items) => items.iter().any(has_secret_inside),
        Json::Object(map) => map.iter().any(|(key, value)| {
            (is_secret_name(key) && matches!(value, Json::String(_) | Json::Number(_)))
                || has_secret_inside(value)
        }),
        _ => false,
    }
}
