//! The `assert` module: fails the task if one of its expressions is false.
//!
//! Unless `quiet` is set, the plan sets `speaks`, which makes the runner display the result to the
//! user.

use serde::Deserialize;
use serde_json::Value as Json;

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static ASSERT: ModuleSpec = ModuleSpec {
    expressions: &["that"],
    ..module_spec(
        "assert",
        &["that", "fail_msg", "msg", "success_msg", "quiet"],
        &["that"],
        no_reads,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    that: Vec<EvaluatedAssertion>,
    #[serde(alias = "msg")]
    fail_msg: Option<Json>,
    success_msg: Option<Json>,
    #[serde(default)]
    quiet: bool,
}

/// An expression and its value, in the form in which [`ModuleSpec::expressions`] are passed.
#[derive(Deserialize)]
struct EvaluatedAssertion {
    expression: String,
    truth: bool,
}

fn plan(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan { speaks: !args.quiet, ..ModulePlan::default() };
    if let Some(assertion) = args.that.iter().find(|assertion| !assertion.truth) {
        plan.set_result("assertion", assertion.expression.as_str());
        plan.set_result("evaluated_to", false);
        // The registered result has Ansible's message, while the displayed failure names the
        // expression.
        let default = || format!("`{}` is not true", assertion.expression);
        plan.failed = Some(args.fail_msg.as_ref().map_or_else(default, message_text));
        plan.set_result("msg", args.fail_msg.unwrap_or_else(|| "Assertion failed".into()));
    } else {
        plan.set_result("msg", args.success_msg.unwrap_or_else(|| "All assertions passed".into()));
    }
    Ok(plan)
}

/// Converts a message, either a string or a list of lines, to a string.
pub(super) fn message_text(message: &Json) -> String {
    match message {
        Json::String(text) => text.clone(),
        Json::Array(lines) => lines.iter().map(message_text).collect::<Vec<_>>().join("\n"),
        other => other.to_string(),
    }
}
