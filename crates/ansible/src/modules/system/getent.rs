//! The `getent` module: returns entries of the host's databases as facts.

use k3sup_rs_protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::host_commands::{query_command, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static GETENT: ModuleSpec = module_spec(
    "getent",
    &["database", "key", "service", "split", "fail_key"],
    &["database"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    database: String,
    key: Option<String>,
    service: Option<String>,
    split: Option<String>,
    fail_key: Option<bool>,
}

fn getent_read(args: &Args) -> Read {
    let mut argv = vec!["getent"];
    argv.extend(args.service.iter().flat_map(|service| ["-s", service]));
    argv.push(&args.database);
    argv.extend(args.key.as_deref());
    query_command(&argv)
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let args = Args::deserialize(crate::modules::coerce::CoercingDeserializer(args.clone().into()));
    args.iter().map(getent_read).collect()
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let output = host_state.output(&getent_read(&args))?;
    let mut entries = Map::new();
    let key = args.key.as_deref().unwrap_or_default();
    match output.status {
        0 => {
            let is_colon_separated =
                ["passwd", "shadow", "group", "gshadow"].contains(&args.database.as_str());
            let split = args.split.as_deref().or(is_colon_separated.then_some(":"));
            entries = parse(&text(&output.stdout), split);
        }
        2 if !args.fail_key.unwrap_or(true) => drop(entries.insert(key.to_owned(), Json::Null)),
        2 => {
            return Err(PlanError::failed(format!(
                "One or more supplied key could not be found in the database: {} has no entry `{key}`",
                args.database
            )));
        }
        _ => {
            let reason = text(&output.stderr);
            return Err(PlanError::failed(format!(
                "cannot query the {} database: {reason}",
                args.database
            )));
        }
    }
    let mut plan = ModulePlan::default();
    plan.facts.insert(format!("getent_{}", args.database), Json::Object(entries));
    plan.set_result("ansible_facts", Json::Object(plan.facts.clone()));
    Ok(plan)
}

/// Returns the fields by key. A key that occurs more than once gets a list of its entries.
fn parse(output: &str, split: Option<&str>) -> Map<String, Json> {
    let mut entries = Map::new();
    for line in output.lines() {
        let words: Vec<&str> = match split {
            Some(split) => line.split(split).collect(),
            None => line.split_whitespace().collect(),
        };
        if let Some((name, fields)) = words.split_first()
            && let Json::Array(all) = entries.entry(*name).or_insert(Json::Array(Vec::new()))
        {
            all.push(fields.to_vec().into());
        }
    }
    for all in entries.values_mut() {
        if let Some([only]) = all.as_array().map(Vec::as_slice) {
            *all = only.clone();
        }
    }
    entries
}
