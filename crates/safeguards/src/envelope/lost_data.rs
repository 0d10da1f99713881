//! Keeps `up` from putting an empty cluster in the place of an earlier one without the user's consent.

use k3sup_rs_cluster::bootstrap::Action;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_protocol::layout::{Distribution, Role};

use super::{Envelope, SafetySnapshot};
use crate::Run;
use crate::rules;
use crate::token::configured_token;

/// Returns the ways back to the earlier cluster. They also work once an empty one runs.
fn ways_back() -> [Remedy; 2] {
    let put_back =
        Remedy::manual("mount that disk, or put the directory in the place of the new one");
    let put_back = Remedy::run("stop").then(put_back).then(Remedy::run("start"));
    let restore = Remedy::manual("run `k3sup-rs restore` with one of its snapshots");
    [
        put_back.when("the old data is on a disk that is not mounted, or was moved"),
        restore.when("it is lost"),
    ]
}

/// Stops a run that would put an empty cluster in the place of an earlier one.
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
    let earlier = if initializes || is_new { snapshot.find_earlier().await } else { None };
    let [put_back, restore] = ways_back();
    let refusal = match earlier {
        Some(earlier) => {
            let message = format!(
                "S3 has snapshots of an earlier cluster, such as {}, but `up` can only create an EMPTY cluster",
                earlier.name
            );
            let restore =
                Remedy::run(&format!("restore {}", earlier.location)).to("bring that cluster back");
            let separate = Remedy::manual("set another `snapshot.s3.folder`").then_again();
            let mut refusal = Problem::new(message, restore).or(separate.to("create a new one"));
            if has_run {
                refusal = refusal.or(put_back);
            }
            // K3s prunes by folder and name, whichever cluster has saved a snapshot.
            if envelope.inventory.distribution == Distribution::K3s {
                return Err(refusal.nothing_changed().into());
            }
            refusal
        }
        None if !has_run => return Ok(()),
        None if !initializes => return refuse_to_move_the_agents(run, envelope),
        None => {
            let message = "no server has the cluster's data any more, so `up` can only create an EMPTY cluster";
            Problem::new(message, put_back).or(restore)
        }
    };
    rules::enforce(run, [refusal.nothing_changed().accepted_as(Risk::EmptyCluster)])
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
    Err(Problem::new(message, put_back.or(restore))
        .or(Remedy::again_with("--keep-changes").to("join them to the new cluster"))
        .nothing_changed()
        .into())
}
