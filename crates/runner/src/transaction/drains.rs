//! Refuses the drains that no waiting could complete.
//!
//! A command learns which nodes it drains from its plan or from a run in check mode, so the refusal
//! precedes its first change.

use k3sup_rs_cluster::__private::MovingHostPath;
use k3sup_rs_cluster::protocol::{
    ApiAnswer, ApiQuery, DrainOptions, Maintenance, Read, ReadResult,
};
use k3sup_rs_core::__private::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;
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
            let mut lasting = obstacles.lasting;
            for host_path in &obstacles.host_paths {
                lasting.extend(files_left_behind(run, &node, host_path).await);
            }
            run.transactions.obstacles.extend(lasting.iter().map(|it| format!("{node}: {it}")));
        }
    }
}

/// Describes a directory of `node` whose files another node is known to lack. A network file system
/// shows the same files on all of them.
async fn files_left_behind(
    run: &mut Run<'_>,
    node: &str,
    MovingHostPath { workload, path, places }: &MovingHostPath,
) -> Option<String> {
    let own = entries(run, node, path).await.filter(|it| !it.is_empty())?;
    for place in places {
        if entries(run, place, path).await.is_some_and(|it| it.iter().all(|it| !own.contains(it))) {
            return Some(format!(
                "{workload} could move to {place}, which lacks the files of its hostPath {path}; give it a `nodeSelector` for {node}, or pass `--drain-force` to move it without them"
            ));
        }
    }
    None
}

/// Returns the names in the directory at `path` on `node`, or `None` if they are unknown.
async fn entries(run: &mut Run<'_>, node: &str, path: &str) -> Option<Vec<String>> {
    let host = run.hosts.iter_mut().find(|it| run.cluster.node_name(it.name()) == node)?;
    let (user, read) = (host.observing_user(), Read::Directory { path: path.to_owned() });
    match host.read_uncached(&run.context, user.as_deref(), read).await {
        Ok(Ok(ReadResult::Names(names))) => Some(names.unwrap_or_default()),
        _ => None,
    }
}

/// Fails if [`find_obstacles`] has noted any.
pub(crate) fn refuse_obstacles(run: &mut Run<'_>) -> Result<(), Failure> {
    let lines = std::mem::take(&mut run.transactions.obstacles).join("\n");
    if lines.is_empty() {
        return Ok(());
    }
    let message = run.context.masker.mask(&format!("these nodes cannot be drained\n{lines}"));
    let selector = "set `drain_selector` to a label selector that matches only the others";
    Err(Refusal::new(message, Remedy::manual("remove the cause").then_again())
        .or(Remedy::manual(selector).to("leave those pods out of the drain"))
        .or(Remedy::again_with("`-e drain=false`")
            .which("interrupts all pods of a host that reboots")
            .to("skip the drains"))
        .unchanged("no pod was evicted from these nodes")
        .into())
}
