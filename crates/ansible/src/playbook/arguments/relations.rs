//! Checks the rules that relate the options of a mapping to each other, such as `required_if`.

use k3sup_rs_template::plain_text;
use serde_json::{Map, Value as Json};

use super::items;

/// Describes the rules of `option` that are broken. `values` is `provided` with its defaults.
pub(super) fn violations(
    option: &Json,
    provided: &Map<String, Json>,
    values: &Map<String, Json>,
) -> Vec<String> {
    let rules = |key: &str| option.get(key).and_then(Json::as_array).into_iter().flatten();
    let count = |group: &[&str], among: &Map<String, Json>| {
        group.iter().filter(|name| among.contains_key(**name)).count()
    };
    let mut found = Vec::new();
    let mut report = |is_broken: bool, rule: &str, group: &[&str]| {
        found.extend(is_broken.then(|| format!("{rule}: {}", group.join(", "))));
    };
    for group in rules("mutually_exclusive").map(names) {
        report(count(&group, provided) > 1, "parameters are mutually exclusive", &group);
    }
    for group in rules("required_together").map(names) {
        let is_partial = (1..group.len()).contains(&count(&group, values));
        report(is_partial, "parameters are required together", &group);
    }
    for group in rules("required_one_of").map(names) {
        report(count(&group, values) == 0, "one of the following is required", &group);
    }
    for rule in rules("required_if") {
        let [Json::String(name), value, group, rest @ ..] = items(Some(rule)) else { continue };
        let group = names(group);
        let needs_one = rest.first() == Some(&Json::Bool(true));
        let (needed, amount) = if needs_one { (1, "one") } else { (group.len(), "all") };
        let text = format!("{name} is {}, which requires {amount} of", plain_text(value));
        report(values.get(name) == Some(value) && count(&group, values) < needed, &text, &group);
    }
    let has_value = |name: &str| values.get(name).is_some_and(|value| !value.is_null());
    for (name, group) in option.get("required_by").and_then(Json::as_object).into_iter().flatten() {
        let group = names(group);
        let is_broken = has_value(name) && !group.iter().copied().all(has_value);
        report(is_broken, &format!("{name} requires"), &group);
    }
    found
}

fn names(group: &Json) -> Vec<&str> {
    items(Some(group)).iter().filter_map(Json::as_str).collect()
}
