//! Refuses new settings of the servers that an agent takes over only when it starts. No order of the
//! restarts avoids an interruption, so the user must accept it.

use k3sup_rs_cluster::layout::{Distribution, Role};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{applies, keeps_changes};
use crate::Run;
use crate::hosts::host::HostRun;

/// Returns the names of the working agents, if the run judges its changes.
fn working_agents(run: &Run<'_>) -> Option<String> {
    let agents = run.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent));
    let agents: Vec<&str> =
        agents.map(HostRun::name).filter(|name| run.cluster.is_ready(name)).collect();
    (applies(run) && !agents.is_empty()).then(|| agents.join(", "))
}

/// Fails if a new `https-listen-port` would cut built-in agents off from their servers.
pub(crate) fn check_new_port(run: &Run<'_>) -> Result<(), Failure> {
    let is_checked = run.fleet.distribution == Distribution::Embedded && !keeps_changes(run);
    let Some(agents) = working_agents(run).filter(|_| is_checked) else { return Ok(()) };
    let message = format!(
        "with a new `https-listen-port`, these agents reach no server until they have restarted: {agents}. \
         Meanwhile they may turn NotReady, and their pods then get no requests"
    );
    Err(Failure::new(ExitCode::Refused, message)
        .hint("nothing was changed; to accept that interruption, add --keep-changes"))
}

/// Fails if K3s agents would keep the `flannel-backend` from `before`, so that the next restart of one
/// splits the pod network. With `none`, the user's own plugin takes over.
pub(crate) fn check_new_backend(
    run: &Run<'_>,
    before: Option<&str>,
    after: Option<&str>,
) -> Result<(), Failure> {
    let [before, after] = [before, after].map(|it| it.unwrap_or("vxlan"));
    let is_checked = before != after && before != "none" && after != "none";
    let Some(agents) = working_agents(run).filter(|_| is_checked) else { return Ok(()) };
    let message = format!(
        "these agents keep the `flannel-backend` {before} until they restart: {agents}. Pods on nodes \
         with different backends may not reach each other"
    );
    let advice = "run `k3sup-rs restart --limit agents --keep-changes` right afterwards";
    if keeps_changes(run) {
        run.context.warn(format!("{message}; {advice}"));
        return Ok(());
    }
    Err(Failure::new(ExitCode::Refused, message).hint(format!(
        "nothing was changed; to accept that interruption, add --keep-changes, and {advice}"
    )))
}
