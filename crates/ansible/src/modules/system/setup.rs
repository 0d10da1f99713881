//! The `setup`, `gather_facts` and `ping` modules: gather facts and test the connection.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::facts::facts;
use crate::modules::files::find::glob_to_regex;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};
use crate::pattern::{Pattern, RegexFlags};

const KEYS: &[&str] = &["gather_subset", "filter", "gather_timeout", "fact_path", "parallel"];

pub(crate) static SETUP: ModuleSpec = module_spec("setup", KEYS, &[], observe, plan);
pub(crate) static GATHER_FACTS: ModuleSpec = module_spec("gather_facts", KEYS, &[], observe, plan);
pub(crate) static PING: ModuleSpec = module_spec("ping", &["data"], &[], observe, ping);

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    filter: Vec<String>,
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![Read::Facts]
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut facts = facts(host_state.facts()?);
    let mut patterns = Vec::new();
    for filter in args.filter.iter().filter(|filter| !filter.is_empty()) {
        let pattern = Pattern::new(&glob_to_regex(filter), RegexFlags::default());
        patterns.push(pattern.map_err(PlanError::Failed)?);
    }
    if !patterns.is_empty() {
        // A filter matches names with or without the `ansible_` prefix.
        let matches_filter =
            |name: &str| patterns.iter().any(|pattern| pattern.matches(name) == Ok(true));
        facts.retain(|name, _| {
            matches_filter(name) || name.strip_prefix("ansible_").is_some_and(matches_filter)
        });
    }
    let mut plan = ModulePlan::default();
    plan.set_result("ansible_facts", Json::Object(facts.clone()));
    plan.facts = facts;
    Ok(plan)
}

#[derive(Deserialize)]
struct PingArgs {
    data: Option<String>,
}

fn ping(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: PingArgs = input.decode()?;
    host_state.facts()?;
    let mut plan = ModulePlan::default();
    plan.set_result("ping", args.data.as_deref().unwrap_or("pong"));
    Ok(plan)
}
