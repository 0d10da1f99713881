//! Keeps `up` from putting an empty cluster in the place of an earlier one without the user's consent.

use k3sup_rs_cluster::bootstrap::Action;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;

use super::consent::{self, Risk};
use super::{Envelope, SafetySnapshot};
use crate::Run;
use crate::token::configured_token;

/// Returns the ways back to the earlier cluster. They also work once an empty one runs.
fn ways_back() -> [Remedy; 2] {
    let put_back = Remedy::manual("mount that disk, or move the directory back");
    let put_back = Remedy::run("stop").then(put_back).then(Remedy::run("start"));
    let restore = Remedy::manual("run `k3sup-rs restore` with one of its snapshots");
    [
        put_back.when("the old data is on a disk that is not mounted, or was moved"),
        restore.when("it is lost"),
    ]
}

/// Names the snapshots of an earlier cluster, and stops a run that would put an empty one in its place.
pub(super) async fn check(
    run: &Run<'_>,
    envelope: &Envelope,
    snapshot: &dyn SafetySnapshot,
) -> Result<(), Failure> {
    let mut steps = run.cluster.plan.iter().flat_map(|plan| &plan.steps);
    let initializes = steps.any(|it| it.action == Action::Init && run.limit.contains(&it.server));
    let (is_new, has_run) = {
        let state = envelope.state.lock();
        (
            state.observed.installed.is_empty(),
            state.history.applied.as_ref().is_some_and(|it| !it.hosts.is_empty()),
        )
    };
    if initializes || is_new {
        snapshot.mention_existing().await;
    }
    if !has_run {
        return Ok(());
    }
    if !initializes {
        return refuse_to_move_the_agents(run, envelope);
    }
    let [put_back, restore] = ways_back();
    let message =
        "no server has the cluster's data any more, so `up` can only create an EMPTY cluster";
    consent::require(run, envelope, Risk::EmptyCluster, Refusal::new(message, put_back).or(restore))
}

/// Refuses to join the agents to a cluster that a server has created by itself, at a boot without its data. They would
/// lose their pods. That cluster has a CA that no agent trusts, and unlike after a rotation or restore, it lacks their Nodes.
fn refuse_to_move_the_agents(run: &Run<'_>, envelope: &Envelope) -> Result<(), Failure> {
    let Some(actual) = run.cluster.ca_hash().filter(|_| !envelope.keeps_changes) else {
        return Ok(());
    };
    let mut strangers = Vec::new();
    for host in run.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent)) {
        let Some(trusted) = configured_token(run, host).and_then(|it| it.ca_hash) else { continue };
        if trusted == actual {
            return Ok(());
        }
        strangers.push(host.name());
    }
    if strangers.is_empty()
        || strangers.iter().any(|name| run.cluster.is_registered(run.cluster.node_name(name)))
    {
        return Ok(());
    }
    let message = format!(
        "a server seems to have started a new, EMPTY cluster, because these agents belong to a cluster with another CA: {}",
        strangers.join(", ")
    );
    let [put_back, restore] = ways_back();
    Err(Refusal::new(message, put_back.or(restore))
        .or(Remedy::again_with("--keep-changes").to("join them to the new cluster"))
        .nothing_changed()
        .into())
}
