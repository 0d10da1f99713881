//! Validates the arguments of a role against its `argument_specs`.

mod conversion;
mod relations;

use k3sup_rs_template::{plain_text, tagged_unsafe};
use serde_json::{Map, Value as Json};

use self::conversion::convert;
use super::value::has_template;

/// Returns a message for each way in which `provided` violates the options in `spec`.
pub fn check_arguments(spec: &Json, provided: &Json) -> Vec<String> {
    let mut errors = Vec::new();
    if let (Json::Object(options), Json::Object(provided)) = (spec, provided) {
        check_options(options, provided, "", &mut errors);
    }
    errors
}

/// Disables the templates in the descriptions and defaults of `spec`, which only document a role.
pub(super) fn with_literal_documentation(spec: Json) -> Json {
    let Json::Object(entries) = spec else { return spec };
    let entry = |(key, value): (String, Json)| match key.as_str() {
        "description" | "default" => (key, tagged_unsafe(value)),
        _ => (key, with_literal_documentation(value)),
    };
    entries.into_iter().map(entry).collect()
}

/// Checks one mapping, and returns its converted values with the defaults.
fn check_options(
    options: &Map<String, Json>,
    provided: &Map<String, Json>,
    prefix: &str,
    errors: &mut Vec<String>,
) -> Map<String, Json> {
    let (mut values, mut supported) = (Map::new(), Vec::<&str>::new());
    for (name, option) in options {
        let path = format!("{prefix}{name}");
        let aliases = items(option.get("aliases")).iter().filter_map(Json::as_str);
        let names: Vec<&str> = std::iter::once(name.as_str()).chain(aliases).collect();
        let given = names.iter().rev().find_map(|name| provided.get(*name));
        supported.extend(names);
        let value = match (given, default_of(option)) {
            (None, Some(default)) if has_template(&default.to_string()) => Some(default.clone()),
            (Some(value), _) | (None, Some(value)) => check_value(option, value, &path, errors),
            (None, None) if is_set(option, "required") => {
                errors.push(format!("missing required arguments: {path}"));
                None
            }
            (None, None) => None,
        };
        check_nested(option, value.as_ref(), &path, errors);
        values.extend(value.map(|value| (name.clone(), value)));
    }
    for name in provided.keys().filter(|name| !supported.contains(&name.as_str())) {
        let names = supported.join(", ");
        errors.push(format!("unsupported argument '{prefix}{name}'; the options are: {names}"));
    }
    values
}

/// Checks the type and the choices of `value`. Returns it in the option's type, if it converts.
fn check_value(option: &Json, value: &Json, path: &str, errors: &mut Vec<String>) -> Option<Json> {
    let text = |key: &str| option.get(key).and_then(Json::as_str);
    let is_unset = value.is_null() && !is_set(option, "required") && default_of(option).is_none();
    let kind = if is_unset { "raw" } else { text("type").unwrap_or("str") };
    let Some(mut value) = convert(kind, value) else {
        errors.push(format!("argument '{path}' is not of type {kind}"));
        return None;
    };
    if let (Json::Array(elements), Some(kind)) = (&mut value, text("elements")) {
        for (index, element) in elements.iter_mut().enumerate() {
            match convert(kind, element) {
                Some(converted) => *element = converted,
                None => errors.push(format!("element '{path}[{index}]' is not of type {kind}")),
            }
        }
    }
    if let Some(Json::Array(choices)) = option.get("choices") {
        for wrong in items(Some(&value)).iter().filter(|item| !is_choice(item, choices)) {
            let allowed = choices.iter().map(plain_text).collect::<Vec<_>>().join(", ");
            let got = if is_set(option, "no_log") { "********".into() } else { plain_text(wrong) };
            errors.push(format!("value of {path} must be one of: {allowed}, got: {got}"));
        }
    }
    Some(value)
}

fn is_choice(value: &Json, choices: &[Json]) -> bool {
    // YAML reads an unquoted `yes` as a boolean, which still selects the choice "yes".
    let was_boolean = *value == "True" || *value == "False";
    choices.iter().any(|choice| {
        plain_text(choice) == plain_text(value)
            || (value.is_number() && choice.as_f64() == value.as_f64())
            || (was_boolean && convert("bool", choice) == convert("bool", value))
    })
}

/// Checks a mapping, or each mapping of a list, against the `options` of `option`.
fn check_nested(option: &Json, value: Option<&Json>, path: &str, errors: &mut Vec<String>) {
    let Some(Json::Object(options)) = option.get("options") else { return };
    let is_dict = |key: &str| option.get(key).is_some_and(|kind| kind == "dict");
    if !is_dict("type") && !is_dict("elements") {
        return;
    }
    let implied = is_set(option, "apply_defaults").then(|| Json::Object(Map::new()));
    let value = value.filter(|value| !value.is_null()).or(implied.as_ref());
    for (index, item) in items(value).iter().enumerate() {
        let Json::Object(provided) = item else { continue };
        let path = if is_dict("type") { path.to_owned() } else { format!("{path}[{index}]") };
        let values = check_options(options, provided, &format!("{path}."), errors);
        let violations = relations::violations(option, provided, &values);
        errors.extend(violations.iter().map(|violation| format!("{violation} found in {path}")));
    }
}

fn is_set(option: &Json, key: &str) -> bool {
    option.get(key) == Some(&Json::Bool(true))
}

fn default_of(option: &Json) -> Option<&Json> {
    option.get("default").filter(|default| !default.is_null())
}

/// Returns the items of a list, or any other value as the only item.
fn items(value: Option<&Json>) -> &[Json] {
    match value {
        Some(Json::Array(items)) => items,
        Some(single) => std::slice::from_ref(single),
        None => &[],
    }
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
