//! Tasks that run inside the runner instead of on a host: setting facts, loading variable files,
//! and adding hosts and groups. They finish as soon as their arguments are known.

use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::plan::keywords::KeywordValue as _;
use k3sup_rs_ansible::playbook::check_arguments;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_template::{ErrorKind, Var, Vars, plain_text};
use serde_json::{Map, Value as Json, json};

use super::include_vars::include_vars;
use super::job::{ItemOutcome, ItemStage};
use super::result_conditions::apply_result_conditions;
use crate::context::RunContext;
use crate::hosts::ssh_arguments;

/// Returns the next stage of `step` with `input`. A task that only affects the run is finished
/// immediately.
pub(crate) fn run_if_local(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    input: ModuleInput,
) -> Result<ItemStage, Box<ItemOutcome>> {
    let to_outcome = |reason: String| Box::new(ItemOutcome::failed(reason));
    let outcome = match step.task.module.name {
        "set_fact" => facts(&input),
        "include_vars" => include_vars(&context.library, &step.task.place, vars, &input.args),
        // The conditions on these results apply once it is known whether the inventory changed.
        "add_host" => {
            return Ok(ItemStage::Ended(Box::new(add_host(&input).map_err(to_outcome)?)));
        }
        "group_by" => {
            return Ok(ItemStage::Ended(Box::new(group_by(&input.args).map_err(to_outcome)?)));
        }
        "set_stats" => set_stats(&input.args).map_err(to_outcome)?,
        "validate_argument_spec" => validate_arguments(context, step, vars, &input.args)?,
        _ => return Ok(ItemStage::Ready(Box::new(input))),
    };
    Ok(ItemStage::Ended(Box::new(apply_result_conditions(context, step, vars, outcome))))
}

fn facts(input: &ModuleInput) -> ItemOutcome {
    let args = input.args.iter().filter(|(name, _)| *name != "cacheable");
    let new_facts: Map<String, Json> =
        args.map(|(key, value)| (key.clone(), value.clone())).collect();
    let var = |(name, value): (&String, &Json)| {
        (name.clone(), Var::derived(value.clone(), input.secrets.contains(name), input.trust(name)))
    };
    let facts = new_facts.iter().map(var).collect();
    let result = Map::from_iter([("ansible_facts".to_owned(), Json::Object(new_facts))]);
    let is_cacheable = input.args.get("cacheable").and_then(bool::of) == Some(true);
    ItemOutcome { result, facts, is_cacheable, ..ItemOutcome::default() }
}

fn set_stats(args: &Map<String, Json>) -> Result<ItemOutcome, String> {
    let data = args.get("data").filter(|data| data.is_object());
    let data = data.ok_or("The 'data' option needs to be a dictionary/hash")?;
    let flag = |key: &str, default: bool| {
        let flag = args.get(key).filter(|value| !value.is_null()).map_or(Some(default), bool::of);
        flag.ok_or_else(|| format!("`{key}` must be yes or no"))
    };
    let (per_host, aggregate) = (flag("per_host", false)?, flag("aggregate", true)?);
    let stats = json!({ "data": data, "per_host": per_host, "aggregate": aggregate });
    let result = Map::from_iter([("ansible_stats".to_owned(), stats)]);
    Ok(ItemOutcome { result, ..ItemOutcome::default() })
}

/// Parses group names from a list or a comma-separated string.
fn groups(value: Option<&Json>) -> Vec<Json> {
    match value {
        Some(Json::Array(items)) => {
            items.iter().map(|name| plain_text(name).trim().into()).collect()
        }
        Some(Json::String(text)) => {
            let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
            names.map(Json::from).collect()
        }
        _ => Vec::new(),
    }
}

fn add_host(input: &ModuleInput) -> Result<ItemOutcome, String> {
    let mut vars = input.args.clone();
    let mut remove_first = |keys: &[&str]| {
        let values: Vec<Json> = keys.iter().filter_map(|key| vars.remove(*key)).collect();
        values.into_iter().next()
    };
    let name = remove_first(&["name", "hostname", "host"]);
    let name = match &name {
        Some(Json::String(name)) if !name.trim().is_empty() => name.trim().to_owned(),
        Some(Json::Number(name)) => name.to_string(),
        _ => return Err("add_host: the host needs a name".to_owned()),
    };
    let names = remove_first(&["groupname", "groups", "group"]);
    if matches!(names, Some(Json::Object(_) | Json::Bool(_) | Json::Number(_))) {
        return Err("Groups must be specified as a list or a comma-separated string".to_owned());
    }
    let groups = groups(names.as_ref());
    let with_port = name.strip_prefix('[').map_or(name.split_once(':'), |it| it.split_once("]:"));
    let with_port = with_port.and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
    vars.extend(with_port.map(|(_, port)| ("ansible_ssh_port".to_owned(), port.into())));
    let name = with_port.map_or(name.as_str(), |(name, _)| name);
    let host = json!({ "host_name": name, "groups": groups, "host_vars": vars });
    let result = Map::from_iter([("add_host".to_owned(), host)]);
    let argument = |name: &str| {
        let (value, is_secret) = (input.args.get(name)?.clone(), input.secrets.contains(name));
        Some((name.to_owned(), ssh_arguments::derived(value, is_secret, input.trust(name))))
    };
    let ssh_arguments = ssh_arguments::VARIABLES.into_iter().filter_map(argument).collect();
    Ok(ItemOutcome { result, ssh_arguments, ..ItemOutcome::default() })
}

fn group_by(args: &Map<String, Json>) -> Result<ItemOutcome, String> {
    let key = match args.get("key") {
        Some(Json::String(key)) => key.replace(' ', "-"),
        Some(key @ (Json::Number(_) | Json::Bool(_) | Json::Null)) => plain_text(key),
        _ => return Err("`key` must be a string".to_owned()),
    };
    let parents = groups(args.get("parents"));
    let mut parents: Vec<Json> =
        parents.iter().map(|name| plain_text(name).replace(' ', "-").into()).collect();
    if parents.is_empty() {
        parents.push("all".into());
    }
    let result = Map::from_iter([
        ("add_group".to_owned(), key.into()),
        ("parent_groups".to_owned(), Json::Array(parents)),
    ]);
    Ok(ItemOutcome { result, ..ItemOutcome::default() })
}

/// Validates `provided_arguments`, and the variables that have the names of the other options.
fn validate_arguments(
    context: &RunContext<'_>,
    step: &TaskStep,
    vars: &Vars,
    args: &Map<String, Json>,
) -> Result<ItemOutcome, Box<ItemOutcome>> {
    let mapping = |key: &str| match args.get(key) {
        None | Some(Json::Null) => Ok(Map::new()),
        Some(Json::Object(map)) => Ok(map.clone()),
        Some(_) => {
            Err(Box::new(ItemOutcome::failed(format!("Incorrect type for {key}, expected dict"))))
        }
    };
    let (spec, mut provided) = (mapping("argument_spec")?, mapping("provided_arguments")?);
    for name in spec.keys() {
        if provided.contains_key(name) || vars.get(name).is_none() {
            continue;
        }
        match context.engine.evaluate(&format!("{{{{ {name} }}}}").into(), vars) {
            Ok(evaluated) => drop(provided.insert(name.clone(), evaluated.value)),
            // A default may refer to a variable that the role sets later.
            Err(error) if error.kind == ErrorKind::Undefined => {}
            Err(error) => {
                return Err(Box::new(ItemOutcome::from_template_error(&error, &step.task.mark)));
            }
        }
    }
    let spec = Json::Object(spec);
    let errors = check_arguments(&spec, &Json::Object(provided));
    let description = Json::Object(mapping("validate_args_context")?);
    let mut result = Map::from_iter([("validate_args_context".to_owned(), description)]);
    if errors.is_empty() {
        result.insert("msg".to_owned(), "The arg spec validation passed".into());
        return Ok(ItemOutcome { result, ..ItemOutcome::default() });
    }
    let message = format!("Validation of arguments failed:\n{}", errors.join("\n"));
    result.insert("argument_errors".to_owned(), json!(errors));
    result.insert("argument_spec_data".to_owned(), spec);
    Ok(ItemOutcome { result, ..ItemOutcome::failed(message) })
}
