//! The `meta` and `pause` modules, which control the flow of a play.

use k3sup_rs_protocol::Read;
use serde::Deserialize;

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    no_reads,
};

/// The `meta` module (`flush_handlers`, `end_play` and so on). The runner performs the actions.
pub(crate) static META: ModuleSpec = ModuleSpec {
    free_form: Some("action"),
    ..module_spec("meta", &["action"], &["action"], no_reads, meta)
};

pub(crate) static PAUSE: ModuleSpec =
    module_spec("pause", &["seconds", "minutes", "prompt", "echo"], &[], no_reads, pause);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MetaArgs {
    #[serde(rename = "action")]
    _action: MetaAction,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum MetaAction {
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

/// Only validates the `action` argument. The runner performs the action.
fn meta(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    input.decode::<MetaArgs>().map(|_| ModulePlan::default())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PauseArgs {
    seconds: Option<f64>,
    minutes: Option<f64>,
    prompt: Option<String>,
    echo: Option<bool>,
}

fn pause(input: &ModuleInput, _: &HostState) -> Result<ModulePlan, PlanError> {
    let args: PauseArgs = input.decode()?;
    if args.seconds.is_some() && args.minutes.is_some() {
        let message = "parameters are mutually exclusive: minutes|seconds";
        return Err(PlanError::Failed(message.to_owned()));
    }
    let mut plan = ModulePlan::default();
    let echo = args.echo.unwrap_or(true);
    plan.set_result("echo", echo);
    plan.set_result("user_input", "");
    plan.wait = Some(if args.seconds.is_none() && args.minutes.is_none() {
        let prompt = args.prompt.unwrap_or_else(|| "Press enter to continue".to_owned());
        Wait::new(prompt, Read::Facts, WaitCondition::Entered { echo }, 0, 0)
    } else {
        // Ansible drops fractions.
        let whole = |value: Option<f64>| value.unwrap_or_default().trunc();
        let seconds = (whole(args.seconds) + 60.0 * whole(args.minutes)).clamp(0.0, 1e9);
        let seconds = std::time::Duration::from_secs_f64(seconds).as_secs();
        let description = args.prompt.unwrap_or_else(|| format!("{seconds} seconds to pass"));
        Wait::new(description, Read::Facts, WaitCondition::Elapsed, seconds * 1000, 0)
    });
    Ok(plan)
}
