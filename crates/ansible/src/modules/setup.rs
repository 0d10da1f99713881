//! The `setup`, `gather_facts` and `ping` modules: gather facts and test the connection.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::facts::facts;
use super::find::shell_pattern;
use super::types::{Input, ModulePlan, PlanError, Spec, World, plain};
use crate::pattern::{Flags, Pattern};

const KEYS: &[&str] = &["gather_subset", "filter", "gather_timeout", "fact_path", "parallel"];

pub(super) static SETUP: Spec = plain("setup", KEYS, &[], observe, plan);
pub(super) static GATHER_FACTS: Spec = plain("gather_facts", KEYS, &[], observe, plan);
pub(super) static PING: Spec = plain("ping", &["data"], &[], observe, ping);

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    filter: Vec<String>,
}

fn observe(_: &Map<String, Json>) -> Vec<Read> {
    vec![Read::Facts]
}

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut facts = facts(world.facts()?);
    let mut patterns = Vec::new();
    for filter in args.filter.iter().filter(|filter| !filter.is_empty()) {
        let pattern = Pattern::new(&shell_pattern(filter), Flags::default());
        patterns.push(pattern.map_err(PlanError::Failed)?);
    }
    if !patterns.is_empty() {
        // A filter matches names with or without the `ansible_` prefix.
        let fits = |name: &str| patterns.iter().any(|pattern| pattern.matches(name) == Ok(true));
        facts.retain(|name, _| fits(name) || name.strip_prefix("ansible_").is_some_and(fits));
    }
    let mut plan = ModulePlan::default();
    plan.say("ansible_facts", Json::Object(facts.clone()));
    plan.facts = facts;
    Ok(plan)
}

#[derive(Deserialize)]
struct Ping {
    data: Option<String>,
}

fn ping(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Ping = input.decode()?;
    world.facts()?;
    let mut plan = ModulePlan::default();
    plan.say("ping", args.data.as_deref().unwrap_or("pong"));
    Ok(plan)
}
