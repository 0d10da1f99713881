//! The first step of an envelope: applies a command's policy to the discrepancies on its hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use k3sup_rs_cluster::safety::{SafetyRule, node_of};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::waiter::Waiter;

use super::identity::{
    ClusterIdentity, Comparison, Discrepancy, DiscrepancyKind, Evidence, HostEvidence, compare,
};
use super::observation::{Depth, Observation, observe};
use super::spec::{IdentityPolicy, Resume};
use super::{Envelope, Participation, unfinished};
use crate::observe::ClusterRun as _;
use crate::phases::has_phase;
use crate::rules;
use crate::rules::Intent;
use crate::{Phase, Run};

/// A built-in agent stays ready for 20 seconds after the loss of its servers.
const AGENT_TIMEOUT: Duration = Duration::from_secs(24);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// Refuses a playbook whose hosts are not what the inventory says, and reports lesser differences.
pub(crate) async fn identify(run: &mut Run<'_>) -> Result<(), Failure> {
    let discrepancies = if let Some(Participation::Owner(envelope, _)) = run.policy.participation {
        admit(run, envelope).await?
    } else {
        let discrepancies = compare(&Observation::of(run).evidence(run)).discrepancies;
        refuse(run, discrepancies.iter().filter(|discrepancy| stops_playbook(run, discrepancy)))?;
        discrepancies
    };
    // A step works on an edited inventory, and on hosts that are between two states.
    let is_whole_command = run.policy.participation.is_none_or(|it| match it {
        Participation::Owner(envelope, _) => envelope.spec.identity == IdentityPolicy::Exact,
        Participation::Step(envelope) => !envelope.spec.settings.compares(),
    });
    for discrepancy in discrepancies.iter().filter(|_| is_whole_command) {
        let (kind, text) = (discrepancy.kind, discrepancy.to_string());
        if kind == DiscrepancyKind::MissingServer {
            run.report_findings(&[SafetyRule::UnknownMember.violated(text)], false);
        } else if !kind.is_conflict() && has_phase(run, Phase::CheckBootstrap) {
            run.context.warn(text);
        }
    }
    Ok(())
}

/// Names the nodes that a command for the whole cluster leaves out, because the inventory lacks them. A command
/// that changes the members leaves this to the `up` that follows.
pub(super) fn warn_of_missed_nodes(run: &Run<'_>, envelope: &Envelope, all: &[Discrepancy]) {
    let is_for_all_nodes = envelope.spec.identity == IdentityPolicy::Exact
        && !envelope.spec.settings.compares()
        && run.context.options.limit.is_none();
    let missed =
        all.iter().filter(|it| is_for_all_nodes && it.kind == DiscrepancyKind::MissingNode);
    for discrepancy in missed {
        run.context.warn(discrepancy.to_string());
    }
}

/// Returns whether `discrepancy` stops a run that owns no envelope.
fn stops_playbook(run: &Run<'_>, discrepancy: &Discrepancy) -> bool {
    let Some(participation) = run.policy.participation else {
        let changes_nodes = has_phase(run, Phase::CheckBootstrap) || run.policy.is_operation;
        return changes_nodes && discrepancy.kind.is_conflict();
    };
    // The supervisor has judged all hosts but those that it could not reach.
    let state = participation.envelope().state.lock();
    match (discrepancy.kind, &discrepancy.host) {
        (DiscrepancyKind::OtherCluster, Some(host)) => !state.observed.records.contains_key(host),
        (DiscrepancyKind::RenamedCluster, _) => state.observed.installed.is_empty(),
        _ => false,
    }
}

fn refuse<'v>(
    run: &Run<'_>,
    discrepancies: impl Iterator<Item = &'v Discrepancy>,
) -> Result<(), Failure> {
    let (messages, remedies): (Vec<_>, Vec<_>) =
        discrepancies.map(|it| (it.message.as_str(), it.procedure.clone())).unzip();
    let mut remedies = remedies.into_iter();
    let Some(first) = remedies.next() else { return Ok(()) };
    let refusal = remedies.fold(Problem::new(messages.join("\n"), first), Problem::or);
    Err(masked(run, refusal.nothing_changed()))
}

/// Hides the secrets in `refusal`, whose names come from the hosts and the inventory.
fn masked(run: &Run<'_>, refusal: Problem) -> Failure {
    let mut failure = Failure::from(refusal);
    for text in failure.hints.iter_mut().chain([&mut failure.message]) {
        *text = run.context.masker.mask(text);
    }
    failure
}

/// Compares the hosts with the inventory, and refuses what the command's policy does not tolerate.
/// Also returns the targets that the command erases without regard to the cluster.
pub(super) fn judge(
    run: &Run<'_>,
    envelope: &Envelope,
    observation: &Observation,
) -> Result<(Comparison, BTreeSet<String>), Failure> {
    let (policy, from) = (envelope.spec.identity, envelope.from_cluster.as_deref());
    let mut evidence = observation.evidence(run);
    if policy == IdentityPolicy::GeneratedInventory {
        evidence.cluster_name = None;
    }
    let comparison = compare(&evidence);
    let recorded_name = comparison.cluster.as_ref().map(|cluster| cluster.name.as_str());
    let mut nodes =
        run.fleet.hosts.iter().filter(|it| matches!(it.role, Some(Role::Server | Role::Agent)));
    let is_whole = nodes.all(|node| run.limit.contains(&node.name));
    let is_stranger = |discrepancy: &Discrepancy| {
        let host =
            evidence.hosts.iter().find(|it| Some(&it.node.host) == discrepancy.host.as_ref());
        host.is_some_and(|host| match discrepancy.kind {
            _ if policy != IdentityPolicy::Erases => false,
            DiscrepancyKind::Clone | DiscrepancyKind::RunsElsewhere => !is_whole,
            kind => kind.is_foreign() && from == Some(evidence.cluster_name_of(host)),
        })
    };
    let strangers = comparison.discrepancies.iter().filter(|discrepancy| is_stranger(discrepancy));
    let mut strangers: BTreeSet<String> = strangers.filter_map(|it| it.host.clone()).collect();
    if !run.limit.is_subset(&strangers) {
        strangers.clear();
    }
    let is_accepted = |discrepancy: &Discrepancy| match discrepancy.kind {
        DiscrepancyKind::RenamedCluster => from == recorded_name,
        DiscrepancyKind::RunsElsewhere
            if envelope.leaving_nodes().any(|it| discrepancy.host.as_deref() == Some(it)) =>
        {
            true
        }
        kind => policy.tolerates(kind, is_whole) || (is_whole && is_stranger(discrepancy)),
    };
    refuse(
        run,
        comparison.discrepancies.iter().filter(|it| strangers.is_empty() && !is_accepted(it)),
    )?;
    if policy == IdentityPolicy::Erases && (is_whole || !strangers.is_empty()) {
        check_other_members(run, &evidence, &comparison)?;
    }
    if policy == IdentityPolicy::NewMembers && !envelope.accepts(Risk::Slip) {
        require_all_members(run, &evidence)?;
    }
    Ok((comparison, strangers))
}

/// Refuses to form a new store without running voters that are not in the inventory.
fn require_all_members(run: &Run<'_>, evidence: &Evidence<'_>) -> Result<(), Failure> {
    let views = evidence.hosts.iter().filter_map(|host| host.view);
    let outside: BTreeSet<_> = views.flat_map(|view| evidence.voters_outside(view).0).collect();
    if outside.is_empty() {
        return Ok(());
    }
    let message = format!(
        "these running servers are not in the inventory, and the new store would exclude them: {}",
        Vec::from_iter(outside).join(", ")
    );
    let add =
        Remedy::manual("add them to the inventory, which may be an outdated copy").then_again();
    let accept = Remedy::again_with("--accept-inventory").to("continue without them");
    Err(masked(run, Problem::new(message, add).or(accept).nothing_changed()))
}

/// Refuses to erase voters if that ends the quorum of members which are not in the inventory.
fn check_other_members(
    run: &Run<'_>,
    evidence: &Evidence<'_>,
    comparison: &Comparison,
) -> Result<(), Failure> {
    let is_erased = |host: &&HostEvidence<'_>| {
        let is_clone = |it: &Discrepancy| {
            it.kind == DiscrepancyKind::Clone && it.host.as_ref() == Some(&host.node.host)
        };
        run.limit.contains(&host.node.host) && !comparison.discrepancies.iter().any(is_clone)
    };
    for view in evidence.hosts.iter().filter(is_erased).filter_map(|host| host.view) {
        let (outside, voters) = evidence.voters_outside(view);
        if !outside.is_empty() && outside.len() < quorum(voters) {
            let members: Vec<&str> = view.members.iter().map(|it| node_of(&it.name)).collect();
            let message = format!(
                "the hosts share a store of {} with servers that are not in the inventory and would \
                 lose their quorum: {}",
                members.join(", "),
                outside.join(", ")
            );
            let erased =
                evidence.hosts.iter().filter(is_erased).filter(|it| it.role == Role::Server);
            let remove = erased.map(|it| Remedy::run(&format!("remove {}", it.node.host)));
            let keep = remove.fold(Remedy::default(), Remedy::then).then_again();
            let erase = Remedy::manual("add them to the inventory").then_again();
            let refusal =
                Problem::new(message, keep.to("keep those servers")).or(erase.to("erase them too"));
            return Err(masked(run, refusal.nothing_changed()));
        }
    }
    Ok(())
}

/// Identifies the hosts for the owner of `envelope`, and names the unfinished operations.
pub(super) async fn admit(
    run: &mut Run<'_>,
    envelope: &Envelope,
) -> Result<Vec<Discrepancy>, Failure> {
    let mut observation = Observation::of(run);
    let mut waiter = Waiter::new("the agents", AGENT_TIMEOUT, SAMPLE_INTERVAL);
    let may_change = |discrepancy: &Discrepancy| discrepancy.kind == DiscrepancyKind::OtherServers;
    while compare(&observation.evidence(run)).discrepancies.iter().any(may_change)
        && waiter.retry(&*run.context, "they are ready, although no server has a node").await?
    {
        observe(run, Depth::Nodes).await;
        observation = Observation::of(run);
    }
    for (host, records) in &observation.records {
        for path in &records.damaged {
            run.context.warn(format!("{host}: {path} is damaged, and is ignored"));
        }
    }
    envelope.state.lock().observed = observation.clone();
    let (comparison, strangers) = judge(run, envelope, &observation)?;
    let erasure =
        if envelope.spec.identity == IdentityPolicy::Erases { rules::ERASURE } else { &[] };
    rules::require(run, &Intent::of(run), &[rules::STATE, erasure]).await?;
    let (history, digest_key) = observation.history();
    let mut others = unfinished::find(run, &history);
    others.retain(|it| match it.spec.resume {
        Resume::Fence => envelope.spec.resume != Resume::Fence,
        _ => {
            it.spec.command != envelope.spec.command
                || (it.scope.is_some() && it.scope != envelope.scope(run))
        }
    });
    for operation in &others {
        run.context.warn(operation.to_string());
    }
    let mut state = envelope.state.lock();
    state.cluster = identity_to_record(run, envelope, &comparison);
    // A fence refuses a playbook with the same advice.
    let others = others.iter().filter(|it| it.spec.resume != Resume::Fence);
    state.unfinished = others.cloned().collect();
    (state.history, state.strangers) = (history, strangers);
    state.digest_key = digest_key.unwrap_or_default();
    Ok(comparison.discrepancies)
}

fn identity_to_record(
    run: &Run<'_>,
    envelope: &Envelope,
    comparison: &Comparison,
) -> Option<ClusterIdentity> {
    if !envelope.spec.settings.compares() {
        return None;
    }
    let name = run.fleet.cluster_name.clone();
    let has = |kind| comparison.discrepancies.iter().any(|discrepancy| discrepancy.kind == kind);
    let is_renamed = has(DiscrepancyKind::RenamedCluster);
    match &envelope.from_cluster {
        Some(from) if is_renamed => {
            run.context.warn(format!("cluster {from} is renamed to {name}"));
        }
        Some(from) => run
            .context
            .warn(format!("--from-cluster has no effect: the hosts are not cluster {from}")),
        None => {}
    }
    match comparison.cluster.clone() {
        Some(cluster) => {
            let renames = cluster.renames.saturating_add(is_renamed.into());
            Some(ClusterIdentity { name, renames, ..cluster })
        }
        None if has(DiscrepancyKind::MissingServer) => {
            run.context
                .warn("the cluster's name is not recorded until the inventory has all its servers");
            None
        }
        None => {
            Some(ClusterIdentity { id: hex::encode(rand::random::<[u8; 16]>()), name, renames: 0 })
        }
    }
}
