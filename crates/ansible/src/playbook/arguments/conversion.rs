//! Converts a value to a type of an argument spec.

use k3sup_rs_template::{Engine, Var, Vars, plain_text};
use serde_json::{Value as Json, json};

/// Returns `value` as the type `kind`, or `None` if Ansible does not convert it.
pub(super) fn convert(kind: &str, value: &Json) -> Option<Json> {
    match (kind, value) {
        ("str" | "path", Json::Null) => Some("".into()),
        ("str" | "path", _) => Some(plain_text(value).into()),
        ("int", _) if !value.is_i64() && !value.is_u64() => {
            // A whole number prints without a fraction.
            number(value)?.to_string().parse::<i64>().ok().map(Json::from)
        }
        ("float", _) => number(value).map(Json::from),
        ("bool", _) => match plain_text(value).trim().to_ascii_lowercase().as_str() {
            "y" | "yes" | "on" | "t" | "true" | "1" | "1.0" => Some(true.into()),
            "n" | "no" | "off" | "f" | "false" | "0" | "0.0" => Some(false.into()),
            _ => None,
        },
        ("list", Json::String(text)) => Some(text.split(',').collect()),
        ("list", Json::Number(_) | Json::Bool(_)) => Some(json!([plain_text(value)])),
        ("list", _) => value.is_array().then(|| value.clone()),
        ("dict", Json::String(text)) => mapping(text),
        ("dict", _) => value.is_object().then(|| value.clone()),
        ("json" | "jsonarg", Json::Null | Json::Bool(_) | Json::Number(_)) => None,
        ("bytes" | "bits", _) => {
            let mut vars = Vars::new();
            vars.set("size", Var::Plain(value.clone()));
            let template = format!("{{{{ size | human_to_bytes(isbits={}) }}}}", kind == "bits");
            Some(Engine::new().evaluate(&template.into(), &vars).ok()?.value)
        }
        _ => Some(value.clone()),
    }
}

fn number(value: &Json) -> Option<f64> {
    match value {
        Json::String(text) => text.trim().parse().ok(),
        Json::Bool(flag) => Some(f64::from(*flag)),
        _ => value.as_f64(),
    }
}

/// Parses a mapping in braces, or `key=value` pairs.
fn mapping(text: &str) -> Option<Json> {
    if text.starts_with('{') {
        let document = k3sup_rs_core::yaml::parse("argument", text).ok()?;
        return Some(document.root().to_json()).filter(Json::is_object);
    }
    let mut quote = None;
    let pairs = text.trim().split(|character: char| {
        match (quote, character) {
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        quote.is_none() && matches!(character, ',' | ' ')
    });
    let entries = pairs.filter(|pair| !pair.is_empty()).map(|pair| {
        pair.split_once('=').map(|(key, value)| (key, value.trim_matches(['"', '\''])))
    });
    entries.collect::<Option<Json>>().filter(|_| text.contains('='))
}
