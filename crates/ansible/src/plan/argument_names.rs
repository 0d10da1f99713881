//! Checks the names of a task's rendered arguments. Templates and `omit` can add and remove
//! arguments, so the names are final only when the task runs.
//!
//! The messages start with Ansible's words, because `failed_when` conditions match on them.

use k3sup_rs_core::yaml::did_you_mean;
use serde_json::{Map, Value as Json};

use crate::modules::ModuleSpec;

/// The argument that holds the words of a line that are not `key=value` pairs, if the module has no
/// free-form argument.
pub(crate) const RAW_PARAMS: &str = "_raw_params";

/// Checks that `spec` accepts all of `args`, and that no required argument is missing.
///
/// # Errors
/// Returns the message with which the task fails.
pub fn check_argument_names(spec: &ModuleSpec, args: &Map<String, Json>) -> Result<(), String> {
    let module = spec.name;
    if args.contains_key(RAW_PARAMS) && !spec.keys.contains(&RAW_PARAMS) {
        return Err(format!("Action '{module}' does not support raw params; write `key=value`"));
    }
    if module == "set_fact" {
        return check_fact_names(args);
    }
    let missing: Vec<&str> =
        missing_arguments(spec, args).filter_map(|choices| choices.split('|').next()).collect();
    let mut unknown: Vec<&str> = args.keys().map(String::as_str).collect();
    unknown.retain(|name| !spec.any_key && !spec.keys.contains(name));
    if let Some(first) = unknown.first() {
        let hint = did_you_mean(first, spec.keys.iter().copied()).map_or_else(
            || format!("Supported parameters include: {}.", spec.keys.join(", ")),
            |name| format!("Did you mean `{name}`?"),
        );
        let names = unknown.join(", ");
        return Err(format!("Unsupported parameters for ({module}) module: {names}. {hint}"));
    }
    match missing_arguments(spec, args).next() {
        None => Ok(()),
        // The other choices are aliases.
        Some(choices) if choices.contains(RAW_PARAMS) => {
            Err(format!("one of the following is required: {}", choices.replace('|', ", ")))
        }
        Some(_) => Err(format!("missing required arguments: {}", missing.join(", "))),
    }
}

/// Returns the entries of [`ModuleSpec::required`] that `args` does not satisfy.
pub(crate) fn missing_arguments(
    spec: &ModuleSpec,
    args: &Map<String, Json>,
) -> impl Iterator<Item = &'static str> {
    let is_missing = |choices: &&str| !choices.split('|').any(|name| args.contains_key(name));
    spec.required.iter().copied().filter(is_missing)
}

fn check_fact_names(args: &Map<String, Json>) -> Result<(), String> {
    if args.keys().all(|name| name == "cacheable") {
        return Err("No key/value pairs provided, at least one is required".to_owned());
    }
    match args.keys().find(|name| !crate::playbook::is_variable_name(name)) {
        Some(name) => Err(format!(
            "Invalid variable name '{name}'. Use letters, digits and _, and do not start with a \
             digit"
        )),
        None => Ok(()),
    }
}
