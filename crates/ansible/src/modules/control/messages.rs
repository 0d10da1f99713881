//! The `debug`, `fail` and `set_fact` modules, which affect only the run and not the host.
//!
//! `debug` sets `speaks` on its plan, which makes the runner display the result to the user.

use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::assert::message_text;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static DEBUG: ModuleSpec = ModuleSpec {
    expressions: &["var"],
    ..module_spec("debug", &["msg", "var", "verbosity"], &[], no_reads, debug)
};

pub(crate) static FAIL: ModuleSpec =
    ModuleSpec { free_form: Some("msg"), ..module_spec("fail", &["msg"], &[], no_reads, fail) };

pub(crate) static SET_FACT: ModuleSpec =
    ModuleSpec { any_key: true, ..module_spec("set_fact", &[], &[], no_reads, set_fact) };

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DebugArgs {
    msg: Option<Json>,
    var: Option<Vec<DebugVar>>,
    verbosity: Option<u64>,
}

/// An expression and its value, in the form in which [`ModuleSpec::expressions`] are passed.
#[derive(Deserialize)]
struct DebugVar {
    expression: String,
    value: Json,
}

fn debug(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: DebugArgs = input.decode()?;
    if args.msg.is_some() && args.var.is_some() {
        return Err(PlanError::failed("parameters are mutually exclusive: msg|var"));
    }
    let mut plan = ModulePlan { speaks: true, ..ModulePlan::default() };
    if args.verbosity.is_some_and(|min_verbosity| u64::from(input.verbosity) < min_verbosity) {
        plan.skipped = Some("the task requires a higher verbosity (-v)".to_owned());
        plan.set_result("skipped_reason", "Verbosity threshold not met.");
        return Ok(plan);
    }
    match args.var.and_then(|mut variables| variables.pop()) {
        Some(evaluated) => plan.set_result(&evaluated.expression, evaluated.value),
        None => plan.set_result(
            "msg",
            input.args.get("msg").cloned().unwrap_or_else(|| "Hello world!".into()),
        ),
    }
    Ok(plan)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FailArgs {
    msg: Option<Json>,
}

fn fail(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: FailArgs = input.decode()?;
    let message = args.msg.unwrap_or_else(|| "Failed as requested from task".into());
    let mut plan = ModulePlan { failed: Some(message_text(&message)), ..ModulePlan::default() };
    plan.set_result("msg", message);
    Ok(plan)
}

#[expect(clippy::unnecessary_wraps, reason = "the module table requires this signature")]
fn set_fact(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let facts: Map<String, Json> = input
        .args
        .iter()
        .filter(|(key, _)| *key != "cacheable")
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    let mut plan = ModulePlan::default();
    plan.set_result("ansible_facts", Json::Object(facts.clone()));
    plan.facts = facts;
    Ok(plan)
}
