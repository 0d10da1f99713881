//! Changes labels and taints in transactions. The nodes commit together, after the last one.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiError, ApiQuery, NodeEffect, NodeMetadata};

use super::judge::{self, Rejection, Subject, Verified};
use super::{api, keep_remedy, keeps_changes};
use crate::Run;
use crate::rules;

async fn effects(
    run: &mut Run<'_>,
    desired: &[NodeMetadata],
) -> Result<Vec<NodeEffect>, Rejection> {
    let effects = ask_effects(run, desired).await;
    effects.map_err(|error| format!("their effect on pods is unknown: {error}").into())
}

async fn ask_effects(
    run: &mut Run<'_>,
    desired: &[NodeMetadata],
) -> Result<Vec<NodeEffect>, ApiError> {
    match api::ask(run, ApiQuery::NodeEffects(desired.to_vec())).await? {
        ApiAnswer::NodeEffects(effects) => Ok(effects),
        _ => Err(api::unexpected_reply()),
    }
}

/// Refuses labels and taints that end pods which no node could run afterwards. Pods that would
/// end only with the next restart cause a warning if the run `may_replace_pods`.
pub(super) async fn require_places(
    run: &mut Run<'_>,
    desired: &[NodeMetadata],
    may_replace_pods: bool,
) -> Result<(), Failure> {
    let effects = match ask_effects(run, desired).await {
        Ok(effects) => effects,
        Err(error) => {
            let problem =
                rules::unanswered(run, "the effect of the labels and taints on pods", error).await;
            return rules::enforce(run, problem);
        }
    };
    for name in effects.iter().flat_map(|it| &it.irreplaceable) {
        if let Some(host) = run.hosts.first_mut() {
            let warning = format!(
                "the new taints leave no node for a replacement of the current pods of {name}"
            );
            host.warn_once(&run.context, &warning);
        }
    }
    let mut stranded: BTreeSet<String> =
        effects.iter().flat_map(|it| it.stranded.clone()).collect();
    let unselected: BTreeSet<String> = effects.into_iter().flat_map(|it| it.unselected).collect();
    for name in &unselected - &stranded {
        if !may_replace_pods {
            stranded.insert(format!("{name} (when its node next restarts)"));
        } else if let Some(host) = run.hosts.first_mut() {
            let warning = format!(
                "no node will have the labels that the current pods of {name} select; they end when their node restarts"
            );
            host.warn_once(&run.context, &warning);
        }
    }
    // A real run would have added these nodes by now.
    let lacks_nodes =
        run.context.options.check && desired.iter().any(|it| !run.cluster.is_registered(&it.name));
    if stranded.is_empty() || lacks_nodes || keeps_changes(run) {
        return Ok(());
    }
    let message = format!(
        "the new labels and taints would end these workloads, and leave them no node: {}",
        Vec::from_iter(stranded).join(", ")
    );
    // The manifests are applied after the labels and taints, so one run cannot make both changes.
    let tolerate = Remedy::manual("take it out for now, and give the workloads a toleration")
        .then(Remedy::up())
        .then(Remedy::manual("put the taint back"))
        .then_again();
    let reselect = Remedy::manual(
        "keep it for now, add the new label under another key, and let the workloads select that",
    )
    .then(Remedy::up())
    .then(Remedy::manual("remove the old label"))
    .then_again();
    let mut correct = Remedy::manual("correct them").then_again();
    if desired
        .iter()
        .any(|it| it.taints.iter().any(|taint| taint == "CriticalAddonsOnly=true:NoExecute"))
    {
        let agent = Remedy::manual(
            "remove that variable until the cluster has an agent for these workloads",
        );
        let cause =
            "`dedicated_control_plane` has added the taint CriticalAddonsOnly=true:NoExecute";
        correct = correct.or(agent.then_again().when(cause));
    }
    Err(Problem::new(run.context.masker.mask(&message), correct)
        .or(tolerate.to("add a taint"))
        .or(reselect.to("replace a label"))
        .or(keep_remedy())
        .unchanged("no label or taint was changed")
        .into())
}

/// Removes the taints that have left the inventory before any node is judged. That ends no pod, and
/// a pod may need the room. A node that also gets a new taint waits for [`apply`].
pub(super) async fn remove_taints(run: &mut Run<'_>) -> Result<(), Failure> {
    let is_due = std::mem::take(&mut run.policy.transactions.edits_nodes);
    let Some(workloads) = run.cluster.workloads.clone().filter(|_| is_due) else { return Ok(()) };
    let relax = |NodeEffect { previous, .. }| {
        let taints = workloads.nodes.iter().find(|it| it.name == previous.name)?.taints.clone();
        let is_old = |new: &String| {
            previous.taints.iter().any(|old| old.replace("=:", ":") == new.replace("=:", ":"))
        };
        (taints.len() < previous.taints.len() && taints.iter().all(is_old))
            .then_some(NodeMetadata { taints, ..previous })
    };
    let effects = effects(run, &workloads.nodes).await.unwrap_or_default();
    let relaxed: Vec<NodeMetadata> = effects.into_iter().filter_map(relax).collect();
    if !relaxed.is_empty() {
        run.lock.acquire(&run.context, &mut run.hosts).await?;
        run.changed = true;
        // After a failure, the task for labels and taints tries again, and reports it.
        drop(api::perform(run, ApiAction::SetNodeMetadata(relaxed)).await);
    }
    Ok(())
}

/// Applies `desired`, or leaves all nodes with the labels and taints that they had.
pub(super) async fn apply(run: &mut Run<'_>, desired: &[NodeMetadata]) -> Result<(), Failure> {
    let (mut pending, mut changed) = (desired.to_vec(), Vec::new());
    let mut verified = Verified::default();
    while !pending.is_empty() {
        match apply_next(run, &mut pending, &mut changed).await? {
            Ok(nodes) => verified.add(nodes),
            Err(rejection) => return Err(undo(run, &changed, &rejection).await?),
        }
    }
    judge::commit(run, verified).await
}

/// Changes all `pending` nodes that lose no pod, which may make room for others, or else one node.
async fn apply_next(
    run: &mut Run<'_>,
    pending: &mut Vec<NodeMetadata>,
    changed: &mut Vec<usize>,
) -> Result<Result<Verified, Rejection>, Failure> {
    let mut effects = match effects(run, pending).await {
        Ok(effects) => effects,
        Err(rejection) => return Ok(Err(rejection)),
    };
    effects.sort_by_key(|it| !it.evicted.is_empty());
    effects.truncate(effects.iter().filter(|it| it.evicted.is_empty()).count().max(1));
    let is_next = |node: &mut NodeMetadata| {
        effects.is_empty() || effects.iter().any(|it| it.previous.name == node.name)
    };
    let (batch, mut hosts) = (pending.extract_if(.., is_next).collect(), Vec::new());
    for NodeEffect { previous, evicted, .. } in effects {
        let index =
            run.hosts.iter().position(|it| run.cluster.node_name(it.name()) == previous.name);
        let Some(index) = index else { continue };
        judge::begin(run, index, false).await?;
        let Some(transaction) = run.policy.transactions.open.get_mut(&index) else { continue };
        transaction.record.metadata.get_or_insert(previous);
        transaction.record.is_relabelled = true;
        judge::store(run, index).await?;
        hosts.push(index);
        changed.push(index);
        if let Err(rejection) = judge::move_pods(run, index, &evicted).await? {
            return Ok(Err(rejection));
        }
    }
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    run.changed = true;
    if let Err(reason) = api::perform(run, ApiAction::SetNodeMetadata(batch)).await {
        return Ok(Err(reason.into()));
    }
    judge::verify(run, &hosts, Subject::Settings).await
}

/// Gives `hosts` their recorded labels and taints back, and returns the failure to report.
pub(super) async fn undo(
    run: &mut Run<'_>,
    hosts: &[usize],
    Rejection { message: harm }: &Rejection,
) -> Result<Failure, Failure> {
    let records = hosts.iter().filter_map(|index| run.policy.transactions.open.get(index));
    let previous = records.filter_map(|it| it.record.metadata.clone()).collect();
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    let outcome = match api::perform(run, ApiAction::SetNodeMetadata(previous)).await {
        Ok(_) => {
            judge::finish_rollback(run, hosts).await?;
            "were undone".to_owned()
        }
        Err(reason) => format!("could not be undone ({reason})"),
    };
    let message = run.context.masker.mask(&format!("the new labels and taints {outcome}: {harm}"));
    Ok(Failure::new(ExitCode::HostFailed, message)
        .hint("correct the inventory and run `k3sup-rs up` again")
        .hint(keep_remedy()))
}
