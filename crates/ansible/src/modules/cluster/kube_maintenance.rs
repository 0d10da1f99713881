//! The `kube_maintenance` module: takes a node out of service, and returns it.
//!
//! `state: started` records the node's workloads and drains it. `state: finished` undoes that
//! cordon, and waits until the workloads have as many ready pods as before.

use k3sup_rs_core::duration;
use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiQuery, DrainOptions, Maintenance, MaintenancePlan,
};
use serde::Deserialize;

use super::kube_api::Api;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

const TIMEOUT_DEFAULT: &str = "120s";
const READY_TIMEOUT_SECONDS_DEFAULT: u64 = 300;

/// Stands for a drain without a time limit: one week.
const UNLIMITED_MS: u64 = 7 * 24 * 3600 * 1000;

pub(crate) static KUBE_MAINTENANCE: ModuleSpec = module_spec(
    "kube_maintenance",
    &[
        "node",
        "state",
        "drain",
        "timeout",
        "selector",
        "force",
        "grace_period",
        "ready_timeout",
        "leaves",
        "uncordon",
        "wait",
    ],
    &["node", "state"],
    no_reads,
    plan,
);

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Started,
    Finished,
}

#[derive(Deserialize)]
struct Args {
    node: String,
    state: State,
    drain: Option<bool>,
    timeout: Option<String>,
    selector: Option<String>,
    force: Option<bool>,
    grace_period: Option<u64>,
    ready_timeout: Option<u64>,
    /// The node leaves the cluster, so the drain itself waits for the new pods.
    leaves: Option<bool>,
    /// Uncordon the node even if no drain has recorded its cordon.
    uncordon: Option<bool>,
    wait: Option<bool>,
}

/// Parses the time limit of a drain: seconds or a duration, of which 0 stands for no limit.
pub fn drain_timeout_ms(text: &str) -> Option<u64> {
    let seconds = text.parse().ok().and_then(|it| std::time::Duration::try_from_secs_f64(it).ok());
    let duration = seconds.or_else(|| duration::parse(text).ok())?;
    let timeout_ms = u64::try_from(duration.as_millis()).ok().filter(|ms| *ms > 0);
    Some(timeout_ms.unwrap_or(UNLIMITED_MS).min(UNLIMITED_MS))
}

impl Args {
    fn ready_timeout_ms(&self) -> u64 {
        self.ready_timeout.unwrap_or(READY_TIMEOUT_SECONDS_DEFAULT).saturating_mul(1000)
    }

    fn drain_options(&self) -> Result<DrainOptions, PlanError> {
        let timeout = self.timeout.as_deref().unwrap_or(TIMEOUT_DEFAULT);
        let timeout_ms = drain_timeout_ms(timeout).ok_or_else(|| {
            PlanError::failed(format!("`{timeout}` is not a duration such as `5m`"))
        })?;
        Ok(DrainOptions {
            timeout_ms,
            ready_timeout_ms: self.ready_timeout_ms(),
            selector: self.selector.clone().unwrap_or_default(),
            force: self.force.unwrap_or(false),
            grace_period: self.grace_period,
            is_final: self.leaves.unwrap_or(false),
        })
    }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let (args, api): (Args, _) = (input.decode()?, Api::of(input, host_state)?);
    match args.state {
        State::Started => start(&api, &args, input.check),
        State::Finished => finish(&api, &args),
    }
}

fn start(api: &Api<'_>, args: &Args, is_check: bool) -> Result<ModulePlan, PlanError> {
    let node = &args.node;
    let drain = args.drain.unwrap_or(true).then(|| args.drain_options()).transpose()?;
    let request = Maintenance { node: node.clone(), drain };
    let MaintenancePlan { is_due, evictions, unmanaged, blocking_budgets, warnings } =
        api.ask(ApiQuery::Maintenance(request.clone()), |answer| match answer {
            ApiAnswer::Maintenance(plan) => Some(plan),
            _ => None,
        })?;
    let mut plan = ModulePlan::default();
    for warning in warnings {
        plan.warn(warning);
    }
    for budget in blocking_budgets {
        plan.warn(format!("the drain of {node} has to wait: {budget}"));
    }
    if !unmanaged.is_empty() {
        let problem =
            format!("no controller would recreate these pods of {node}: {}", unmanaged.join(", "));
        let refusal =
            format!("{problem}. Move them yourself, or pass `--drain-force` to delete them");
        // The pods of a node that leaves end in any case.
        match args.force.or(args.leaves) {
            Some(true) => plan.warn(format!("{problem}. The drain deletes them")),
            // A check goes on, so that it names the obstacles on all nodes.
            _ if is_check => plan.warn(format!("the drain would be refused: {refusal}")),
            _ => return Err(PlanError::failed(refusal)),
        }
    }
    if *is_due {
        let reason = match (&request.drain, evictions.as_slice()) {
            (None, _) => format!("recording the ready pods of {node}"),
            (Some(_), []) => format!("{node} has no pods to evict"),
            (Some(_), pods) => format!("evicting {}", pods.join(", ")),
        };
        plan.changed = Some(request.drain.is_some());
        plan.change(api.change(ApiAction::StartMaintenance(request)), reason);
    }
    Ok(plan)
}

fn finish(api: &Api<'_>, args: &Args) -> Result<ModulePlan, PlanError> {
    let (node, uncordon) = (args.node.clone(), args.uncordon.unwrap_or(false));
    let is_due = api.ask(ApiQuery::InMaintenance(node.clone()), |answer| match answer {
        ApiAnswer::Flag(is_due) => Some(*is_due),
        _ => None,
    })?;
    let mut plan = ModulePlan::default();
    if is_due || uncordon {
        let reason = format!("returning {node} to service");
        let timeout_ms = args.wait.unwrap_or(true).then(|| args.ready_timeout_ms());
        plan.change(
            api.change(ApiAction::FinishMaintenance { node, uncordon, timeout_ms }),
            reason,
        );
    }
    Ok(plan)
}
