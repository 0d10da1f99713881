//! Decides when a run contacts a server. A user's playbook does so only if it targets the server,
//! delegates to it, or uses the cluster's state.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::{Play, Playbook};
use k3sup_rs_cluster::fence::Fence;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ReadResult;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::variables::vars::PlayVars;

use super::{Phase, has_phase, no_plays, run_phases};
use crate::Run;
use crate::observe::fence_read;

/// Returns whether each host is observed: those that `playbook` targets, the nodes that have
/// been observed before, and with [`Phase::ObserveCluster`] all servers.
pub(crate) fn select_participants(run: &mut Run<'_>, playbook: &Playbook) -> Vec<bool> {
    if run.policy.is_operation {
        return vec![true; run.hosts.len()];
    }
    let targets: BTreeSet<String> =
        playbook.plays.iter().filter_map(|play| run.hosts_of(play).ok()).flatten().collect();
    let needs_all_servers = has_phase(run, Phase::ObserveCluster);
    let takes_part = |host: &mut HostRun| {
        let is_target = targets.contains(host.name());
        if !host.is_server() {
            return is_target || (host.fleet.role.is_some() && host.run_files.has_paths());
        }
        if host.connects_lazily && (is_target || needs_all_servers) {
            (host.connects_lazily, host.observe_only) = (false, !is_target);
        }
        !host.connects_lazily
    };
    run.hosts.iter_mut().map(takes_part).collect()
}

/// Makes the servers among `names`, the hosts of `play`, take part in the run. They do not yet
/// if an earlier play has decided the hosts, as with `add_host`.
pub(crate) async fn target_servers(
    run: &mut Run<'_>,
    play: &Play,
    vars: &PlayVars,
    names: &[String],
) -> Result<(), Failure> {
    let mut added = Vec::new();
    for (index, host) in run.hosts.iter_mut().enumerate() {
        let is_passive = host.is_server() && (host.observe_only || host.connects_lazily);
        if is_passive && names.contains(&host.fleet.name) {
            host.observe_only = false;
            host.recap.unreachable = u32::from(host.is_out && host.recap.failed == 0);
            added.push(index);
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    run.log_in_for_play(play, vars, &added);
    observe_servers(run, &added).await
}

/// Observes the servers among `host_indices` that have not been observed yet.
pub(super) async fn observe_servers(
    run: &mut Run<'_>,
    host_indices: &[usize],
) -> Result<(), Failure> {
    let mut has_new = false;
    for index in host_indices {
        if let Some(host) = run.hosts.get_mut(*index).filter(|host| host.is_server()) {
            has_new |= std::mem::take(&mut host.connects_lazily);
        }
    }
    if has_new {
        run_phases(run, &no_plays(), BTreeSet::new()).await?;
    }
    Ok(())
}

/// Refuses to run while a server is fenced. A fence is a file on the server that marks an
/// unfinished restore or recovery, and only the command that set it knows what remains to be done.
pub(super) fn check_fences(run: &Run<'_>) -> Result<(), Failure> {
    match describe_fences(run).filter(|_| !run.context.options.past_fence) {
        Some((message, remedy)) => Err(Problem::new(message, remedy.then_again()).into()),
        None => Ok(()),
    }
}

/// Names the fenced servers, and returns the advice for them.
pub(crate) fn describe_fences(run: &Run<'_>) -> Option<(String, Remedy)> {
    let fence = |host: &HostRun| {
        let location = run.cluster.locations.get(host.name())?;
        match host.host_state.peek(&fence_read(&location.layout.data_dir)) {
            Some(ReadResult::File(Some(text))) => {
                // An unparsable fence file still counts as a fence.
                let fence: Fence = serde_json::from_slice(text).unwrap_or_default();
                Some((host.name().to_owned(), fence))
            }
            _ => None,
        }
    };
    let fences: Vec<(String, Fence)> = run.hosts.iter().filter_map(fence).collect();
    let (_, fence) = fences.first()?;
    let names: Vec<&str> = fences.iter().map(|(name, _)| name.as_str()).collect();
    let since = std::time::UNIX_EPOCH + std::time::Duration::from_secs(fence.since_unix_s);
    let message = format!(
        "{} is fenced since {} by {}: {}",
        names.join(", "),
        humantime::format_rfc3339_seconds(since),
        fence.by,
        fence.reason
    );
    Some((message, fence.remedy()))
}
