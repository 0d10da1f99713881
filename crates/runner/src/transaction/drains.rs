//! Refuses the drains that no waiting could complete.
//!
//! A command learns which nodes it drains from its plan or from a run in check mode, so the refusal
//! precedes its first change.

use k3sup_rs_cluster::protocol::{ApiAnswer, ApiQuery, DrainOptions, Maintenance};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::eval_host_var;

use super::api;
use crate::Run;

/// A `before` hook may remove an obstacle, for example by scaling an application up.
const IS_CHECKED: &str = "'yes' if k3sup_setting('drain') | bool and not \
    (hooks is defined and hooks is mapping and hooks.before is defined) else 'no'";

fn request(run: &Run<'_>, index: usize) -> Option<Maintenance> {
    let host = run.hosts.get(index).filter(|host| run.cluster.has_kubelet(host.name()))?;
    let value = |expression| eval_host_var(&run.context.engine, &host.fleet.vars, expression);
    let is_true = |expression| value(expression).is_some_and(|it| it == "yes");
    let drain = DrainOptions {
        selector: value("drain_selector").unwrap_or_default(),
        force: is_true("'yes' if drain_force | default(false) | bool else 'no'"),
        ..DrainOptions::default()
    };
    let node = run.cluster.node_name(host.name()).to_owned();
    is_true(IS_CHECKED).then_some(Maintenance { node, drain: Some(drain) })
}

/// Notes the obstacles on the hosts at `indices`. The drain itself reports an API that does not respond.
pub(crate) async fn find_obstacles(run: &mut Run<'_>, indices: &[usize]) {
    for &index in indices {
        let Some(request) = request(run, index) else { continue };
        let node = request.node.clone();
        if let Ok(ApiAnswer::DrainObstacles(obstacles)) =
            api::ask(run, ApiQuery::DrainObstacles(request)).await
        {
            run.transactions.obstacles.extend(obstacles.iter().map(|it| format!("{node}: {it}")));
        }
    }
}

/// Fails if [`find_obstacles`] has noted any.
pub(crate) fn refuse_obstacles(run: &mut Run<'_>) -> Result<(), Failure> {
    let lines = std::mem::take(&mut run.transactions.obstacles).join("\n");
    if lines.is_empty() {
        return Ok(());
    }
    let message = run.context.masker.mask(&format!("these nodes cannot be drained\n{lines}"));
    Err(Failure::new(ExitCode::Refused, message)
        .hint("no pod was evicted from them. Remove the cause, and run the command again")
        .hint("to leave those pods out of the drain, set `drain_selector` to a label selector that matches only the others")
        .hint("to skip the drains, add `-e drain=false`. A pod that is not evicted stops when its host reboots"))
}
