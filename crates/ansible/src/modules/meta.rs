//! The `meta` and `pause` modules, which control the flow of a play.

use k3sup_rs_cluster::protocol::Read;
use serde::Deserialize;

use super::types::{Input, ModulePlan, PlanError, Spec, Until, Wait, World, nothing_to_see, plain};

/// The `meta` module (`flush_handlers`, `end_play` and so on). The runner performs the actions.
pub(super) static META: Spec = Spec {
    free_form: Some("action"),
    ..plain("meta", &["action"], &["action"], nothing_to_see, meta)
};

pub(super) static PAUSE: Spec =
    plain("pause", &["seconds", "minutes", "prompt", "echo"], &[], nothing_to_see, pause);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Meta {
    #[serde(rename = "action")]
    _action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    FlushHandlers,
    EndPlay,
    EndBatch,
    EndHost,
    EndRole,
    ClearFacts,
    ClearHostErrors,
    RefreshInventory,
    ResetConnection,
    Noop,
}

/// Only validates the argument.
fn meta(input: &Input, _: &World) -> Result<ModulePlan, PlanError> {
    input.decode::<Meta>().map(|_| ModulePlan::default())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pause {
    seconds: Option<u64>,
    minutes: Option<u64>,
    prompt: Option<String>,
    echo: Option<bool>,
}

fn pause(input: &Input, _: &World) -> Result<ModulePlan, PlanError> {
    let args: Pause = input.decode()?;
    let mut plan = ModulePlan::default();
    let echo = args.echo.unwrap_or(true);
    plan.say("echo", echo);
    plan.say("user_input", "");
    plan.wait = Some(if args.seconds.is_none() && args.minutes.is_none() {
        let prompt = args.prompt.unwrap_or_else(|| "Press enter to continue".to_owned());
        Wait::new(prompt, Read::Facts, Until::Entered { echo }, 0, 0)
    } else {
        let seconds = args.seconds.unwrap_or(0) + 60 * args.minutes.unwrap_or(0);
        let what = args.prompt.unwrap_or_else(|| format!("{seconds} seconds to pass"));
        Wait::new(what, Read::Facts, Until::Elapsed, seconds * 1000, 0)
    });
    Ok(plan)
}
