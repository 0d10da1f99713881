//! Finds the variables that templates read.

use std::collections::BTreeSet;

use k3sup_rs_template::decrypted::has_decrypted_template;
use k3sup_rs_template::{Var, Vars};
use serde_json::Value as Json;

use super::input::is_template;

/// The variables that a run provides once it has contacted the hosts, other than facts.
const RUN_VARIABLES: [&str; 18] = [
    "bootstrap",
    "cluster",
    "entry_address",
    "entry_names",
    "entry_url",
    "hostvars",
    "k3sup_bootstrap",
    "k3sup_cluster",
    "k3sup_node",
    "k3sup_node_name",
    "layout",
    "loadbalancers",
    "node",
    "node_ip",
    "node_name",
    "peers",
    "role",
    "servers",
];

/// The names that the template engine provides.
const GLOBALS: [&str; 10] =
    ["dict", "lookup", "namespace", "now", "omit", "q", "query", "range", "undef", "vars"];

/// Returns the value of `var` if it may contain templates.
pub(super) fn template_of(var: &Var) -> Option<&Json> {
    match var {
        Var::Template(value) | Var::Sensitive { value, template: true } => Some(value),
        _ => None,
    }
}

/// Returns the variables that the templates in `value` name.
pub(super) fn direct_references(value: &Json) -> BTreeSet<String> {
    match value {
        Json::String(text) if is_template(value) => {
            let environment = minijinja::Environment::new();
            let template = k3sup_rs_template::check_chains(text, false, environment.syntax())
                .and_then(|()| environment.template_from_str(text));
            let names =
                template.into_iter().flat_map(|template| template.undeclared_variables(false));
            names.filter(|name| !GLOBALS.contains(&name.as_str())).collect()
        }
        Json::Array(items) => items.iter().flat_map(direct_references).collect(),
        Json::Object(map) => map.values().flat_map(direct_references).collect(),
        _ => BTreeSet::new(),
    }
}

/// Like [`direct_references`], without the unknown names in decrypted text, which may be parts of a password.
fn public_references(value: &Json, vars: &Vars) -> BTreeSet<String> {
    match value {
        Json::Array(items) => items.iter().flat_map(|it| public_references(it, vars)).collect(),
        Json::Object(map) => map.values().flat_map(|it| public_references(it, vars)).collect(),
        _ => {
            let mut names = direct_references(value);
            if !names.is_empty()
                && value.as_str().is_some_and(|it| has_decrypted_template(vars, it))
            {
                names.retain(|name| vars.get(name).is_some() || is_known_later(name));
            }
            names
        }
    }
}

/// Returns the variables that the templates in `value` name, directly or through others in `vars`.
pub(super) fn references(value: &Json, vars: &Vars) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut waiting = Vec::from_iter(public_references(value, vars));
    while let Some(name) = waiting.pop() {
        let template = vars.get(&name).and_then(template_of);
        if found.insert(name) {
            waiting.extend(template.into_iter().flat_map(|it| public_references(it, vars)));
        }
    }
    found
}

/// Returns whether a run may define `name`, or add to it, after it has contacted the hosts.
pub(super) fn is_known_later(name: &str) -> bool {
    name.starts_with("ansible_") || RUN_VARIABLES.contains(&name)
}
