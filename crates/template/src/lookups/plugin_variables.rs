//! Answers a lookup plugin's requests for variables. `hostvars` is read one variable at a time,
//! because the others may be undefined, have side effects or call the same lookup.

use serde_json::{Value as Json, json};

use crate::evaluate::is_template;
use crate::filters::defined;
use crate::json::to_json;
use crate::scope::TemplateScope;
use crate::vars::Var;

/// Answers `request`, which [`crate::LookupContext::lookup_plugin`] describes.
pub(super) fn read(scope: &TemplateScope, request: &str) -> Result<Json, String> {
    let Ok(path) = serde_json::from_str::<Vec<String>>(request) else {
        return evaluate(scope, request);
    };
    let Some(host) = path.first() else { return Ok(json!(scope.vars.host_names())) };
    let Some(vars) = scope.vars.vars_of_host(host) else { return Ok(Json::Null) };
    match path.get(1) {
        Some(name) => evaluate(&TemplateScope { vars, ..scope.clone() }, name),
        None => Ok(vars.iter().map(|(name, var)| (name, is_constant(var))).collect()),
    }
}

fn is_constant(var: &Var) -> bool {
    match var {
        Var::Plain(_) => true,
        Var::Template(value) => !is_template(value),
        _ => false,
    }
}

fn evaluate(scope: &TemplateScope, name: &str) -> Result<Json, String> {
    let value = scope.look_up(name).unwrap_or_default();
    defined(&value).and_then(to_json).map_err(|error| scope.state.explain(&error).to_string())
}
