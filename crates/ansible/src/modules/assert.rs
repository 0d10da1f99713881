//! The `assert` module: fails the task if one of its expressions is false.

use serde::Deserialize;
use serde_json::Value as Json;

use super::types::{Input, ModulePlan, PlanError, Spec, World, nothing_to_see, plain};

pub(super) static ASSERT: Spec = Spec {
    expressions: &["that"],
    ..plain(
        "assert",
        &["that", "fail_msg", "msg", "success_msg", "quiet"],
        &["that"],
        nothing_to_see,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    that: Vec<Judged>,
    #[serde(alias = "msg")]
    fail_msg: Option<Json>,
    success_msg: Option<Json>,
    #[serde(default)]
    quiet: bool,
}

/// An expression and its value, in the form in which [`Spec::expressions`] are passed.
#[derive(Deserialize)]
struct Judged {
    expression: String,
    truth: bool,
}

fn plan(input: &Input, _: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan { speaks: !args.quiet, ..ModulePlan::default() };
    if let Some(judged) = args.that.iter().find(|judged| !judged.truth) {
        plan.say("assertion", judged.expression.as_str());
        plan.say("evaluated_to", false);
        let message = args.fail_msg.map(said);
        // The registered result has Ansible's message, while the displayed failure names the
        // expression.
        plan.say("msg", message.as_deref().unwrap_or("Assertion failed"));
        plan.failed =
            Some(message.unwrap_or_else(|| format!("`{}` is not true", judged.expression)));
    } else {
        let message = args.success_msg.map(said);
        plan.say("msg", message.as_deref().unwrap_or("All assertions passed"));
    }
    Ok(plan)
}

/// Converts a message, either a string or a list of lines, to a string.
fn said(message: Json) -> String {
    match message {
        Json::String(text) => text,
        Json::Array(lines) => lines.into_iter().map(said).collect::<Vec<_>>().join("\n"),
        other => other.to_string(),
    }
}
