//! Checks the files and the pods of the nodes that a command restarts, as its [`RestartPolicy`] says.

use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_cluster::protocol::KubeletRestart;
use k3sup_rs_core::error::Failure;

use super::hazards::kubelet;
use super::spec::RestartPolicy;
use super::{Envelope, packaged_edits};
use crate::phases::outages::files::{refuse_missing_files, warn_of_hand_mounts};
use crate::transaction::keeps_changes;
use crate::{RestartKind, Run};
use k3sup_rs_runner::hosts::host::HostRun;

/// Fails if a node would not start again, or would undo an edit. `planned` are the hosts that the plan restarts,
/// if there is one.
pub(super) async fn check(
    run: &mut Run<'_>,
    envelope: &Envelope,
    planned: &[String],
) -> Result<(), Failure> {
    let policy = envelope.spec.restarts;
    check_starts(run, policy, planned).await?;
    let restarts = |host: &HostRun| match policy {
        RestartPolicy::Nodes(_) | RestartPolicy::K3sNodes(_) | RestartPolicy::K3sServers(_) => {
            !host.observe_only
        }
        RestartPolicy::Planned => planned.iter().any(|it| it == host.name()),
        // An outage does not wait.
        RestartPolicy::Outage | RestartPolicy::Never(_) => false,
    };
    let server = run.hosts.iter().position(|host| host.is_server() && restarts(host));
    match server.filter(|_| run.fleet.distribution == Distribution::K3s) {
        Some(index) => packaged_edits::check(run, envelope, index).await,
        None => Ok(()),
    }
}

async fn check_starts(
    run: &mut Run<'_>,
    policy: RestartPolicy,
    planned: &[String],
) -> Result<(), Failure> {
    let is_k3s = run.fleet.distribution == Distribution::K3s;
    match policy {
        RestartPolicy::Nodes(kind) => check_nodes(run, kind, |_| true).await,
        RestartPolicy::K3sNodes(kind) if is_k3s => check_nodes(run, kind, |_| true).await,
        RestartPolicy::K3sServers(kind) if is_k3s => {
            check_nodes(run, kind, HostRun::is_server).await
        }
        // `hazards` has checked the pods, together with the new settings.
        RestartPolicy::Planned if !planned.is_empty() => {
            let restarts = |host: &HostRun| planned.iter().any(|it| it == host.name());
            refuse_missing_files(run, RestartKind::NewSettings, restarts).await
        }
        RestartPolicy::Outage => {
            warn_of_hand_mounts(run).await;
            Ok(())
        }
        RestartPolicy::K3sNodes(_)
        | RestartPolicy::K3sServers(_)
        | RestartPolicy::Planned
        | RestartPolicy::Never(_) => Ok(()),
    }
}

/// Checks the hosts that `restarts` selects, whose settings stay as they are.
async fn check_nodes(
    run: &mut Run<'_>,
    kind: RestartKind,
    restarts: impl Fn(&HostRun) -> bool,
) -> Result<(), Failure> {
    refuse_missing_files(run, kind, &restarts).await?;
    let with_kubelet = run.hosts.iter().filter(|it| run.cluster.has_kubelet(it.name()));
    let is_alone = with_kubelet.clone().count() == 1;
    let kubelets: Vec<KubeletRestart> = with_kubelet
        .filter(|it| restarts(it) && !it.observe_only)
        .filter(|it| run.cluster.view(it).is_some_and(|view| view.ready))
        .map(|it| KubeletRestart {
            node: run.cluster.node_name(it.name()).to_owned(),
            ..KubeletRestart::default()
        })
        .collect();
    match kind {
        // A drain has checks of its own, but the only node gets none. It may not need the restart.
        RestartKind::Reboot | RestartKind::NewBinary if is_alone => {
            kubelet::warn_of_rejections(run, kubelets).await;
            Ok(())
        }
        RestartKind::Reboot | RestartKind::NewBinary => Ok(()),
        _ if keeps_changes(run) => Ok(()),
        _ => kubelet::refuse_rejections(run, kubelets).await,
    }
}
