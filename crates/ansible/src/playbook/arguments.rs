//! Validates the arguments of a role against its `argument_specs`.

use serde_json::{Map, Value as Json};

/// Returns a message for each way in which `provided` violates the options in `spec`.
pub fn check_arguments(spec: &Json, provided: &Json) -> Vec<String> {
    let mut errors = Vec::new();
    if let (Json::Object(options), Json::Object(provided)) = (spec, provided) {
        check_options(options, provided, "", &mut errors);
    }
    errors
}

fn check_options(
    options: &Map<String, Json>,
    provided: &Map<String, Json>,
    prefix: &str,
    errors: &mut Vec<String>,
) {
    for (name, option) in options {
        let path = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let is_set = |key: &str| option.get(key) == Some(&Json::Bool(true));
        match provided.get(name).filter(|value| !value.is_null()) {
            None if is_set("required") => {
                errors.push(format!("missing required arguments: {path}"));
            }
            None => {}
            Some(value) => check_value(option, value, &path, errors),
        }
    }
}

fn check_value(option: &Json, value: &Json, path: &str, errors: &mut Vec<String>) {
    let text = |key: &str| option.get(key).and_then(Json::as_str);
    let kind = text("type").unwrap_or("str");
    if !is_valid_type(kind, value) {
        errors.push(format!("argument '{path}' is not of type {kind}"));
        return;
    }
    if let Some(Json::Array(choices)) = option.get("choices") {
        let values = if kind == "list" { value.as_array().cloned() } else { None };
        for value in values.unwrap_or_else(|| vec![value.clone()]) {
            if !choices.iter().any(|choice| display_value(choice) == display_value(&value)) {
                let allowed: Vec<String> = choices.iter().map(display_value).collect();
                let (allowed, got) = (allowed.join(", "), display_value(&value));
                errors.push(format!("value of {path} must be one of: {allowed}, got: {got}"));
            }
        }
    }
    let inner = option.get("options").and_then(Json::as_object);
    match (kind, value) {
        ("list", Json::Array(items)) => {
            let element = text("elements").unwrap_or("raw");
            for (number, item) in items.iter().enumerate() {
                let path = format!("{path}[{number}]");
                match (inner, item) {
                    (Some(options), Json::Object(item)) => {
                        check_options(options, item, &path, errors);
                    }
                    _ if !is_valid_type(element, item) => {
                        errors.push(format!("element '{path}' is not of type {element}"));
                    }
                    _ => {}
                }
            }
        }
        ("dict", Json::Object(map)) => {
            if let Some(options) = inner {
                check_options(options, map, path, errors);
            }
        }
        _ => {}
    }
}

/// Returns whether Ansible accepts `value` as the type `kind`.
fn is_valid_type(kind: &str, value: &Json) -> bool {
    let text = value.as_str().map(str::trim);
    match kind {
        "int" => {
            value.is_i64() || value.is_u64() || text.is_some_and(|it| it.parse::<i64>().is_ok())
        }
        "float" => value.is_number() || text.is_some_and(|it| it.parse::<f64>().is_ok()),
        "bool" => {
            let words = ["yes", "no", "on", "off", "true", "false", "1", "0", "y", "n", "t", "f"];
            let number = value.as_i64().is_some_and(|number| matches!(number, 0 | 1));
            let word = text.map(str::to_ascii_lowercase);
            value.is_boolean() || number || word.is_some_and(|word| words.contains(&&*word))
        }
        "list" => !value.is_object() && !value.is_boolean(),
        "dict" => {
            value.is_object() || text.is_some_and(|it| it.starts_with('{') || it.contains('='))
        }
        "str" | "path" => !value.is_object() && !value.is_array(),
        _ => true,
    }
}

fn display_value(value: &Json) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_and_invalid_arguments_are_reported() {
        let spec = json!({
            "port": {"type": "int", "required": true},
            "state": {"choices": ["present", "absent"]},
            "users": {"type": "list", "elements": "dict", "options": {"name": {"required": true}}},
        });
        assert!(
            check_arguments(&spec, &json!({"port": "80", "users": [{"name": "a"}]})).is_empty()
        );
        let errors = check_arguments(&spec, &json!({"state": "gone", "users": [{}]}));
        assert_eq!(
            errors,
            [
                "missing required arguments: port",
                "value of state must be one of: present, absent, got: gone",
                "missing required arguments: users[0].name",
            ]
        );
    }
}
