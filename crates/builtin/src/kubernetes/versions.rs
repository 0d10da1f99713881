//! Decides which version of Kubernetes each node runs after a run.

use std::collections::BTreeMap;

use k3sup_rs_cluster::rolling::skew::{NodeVersion, Version, check_kubernetes_skew};
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::{RunHost, RunState};
use k3sup_rs_protocol::ReadResult;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::Var;

use super::{NodePlan, VERSION, bad_input, current_release_read};

/// A node's version before and after the run.
pub(super) struct VersionChoice {
    pub(super) current: Option<String>,
    pub(super) target: String,
    /// Whether the run leaves the installed programs alone.
    pub(super) is_kept: bool,
}

/// Returns whether the cluster is known to have no node or member `name`, as after its removal.
fn is_outside_cluster(run: &dyn RunState, name: &str) -> bool {
    // A snapshot lacks the nodes that joined after it, and an agent's view lists no nodes.
    let view = run.cluster_view().filter(|view| view.ready && !run.is_past_fence());
    view.is_some_and(|view| {
        !view.nodes.is_empty()
            && view.nodes.iter().all(|node| node.name != name)
            && view.members.iter().all(|member| node_of(&member.name) != name)
    })
}

/// Returns the version of the node on `host`. A host that was off during its removal has a release, but no node.
fn installed_version(run: &dyn RunState, host: &RunHost<'_>) -> Option<String> {
    if is_outside_cluster(run, host.name) {
        return None;
    }
    match run.observed(host.name, &current_release_read(host.layout?))? {
        ReadResult::Path(Some(link)) => {
            let target = link.target.as_deref()?;
            // The name becomes part of paths, and a host is not trusted to supply one.
            let is_name = target.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
            (is_name && Version::parse(target).is_some()).then(|| target.to_owned())
        }
        _ => None,
    }
}

/// Returns whether `name` is among the hosts that join, if the run is part of `replace` or `remove`.
fn joins(run: &dyn RunState, name: &str) -> Option<bool> {
    match run.extra_var("k3sup_joining_hosts")? {
        Var::Plain(hosts) => Some(hosts.as_array()?.iter().any(|host| host == name)),
        _ => None,
    }
}

/// Returns the versions of the nodes that have programs, after checking the version skew.
pub(super) async fn choose(
    run: &mut dyn RunState,
    nodes: &[NodePlan],
) -> Result<BTreeMap<String, VersionChoice>, Failure> {
    let reads_of = |host: &RunHost<'_>| {
        let cluster = run.cluster_read(host.name).filter(|_| host.role == Some(Role::Server));
        cluster.into_iter().chain(host.layout.map(current_release_read)).collect()
    };
    let reads = run.hosts().iter().map(reads_of).collect();
    run.read_hosts(reads).await;
    let (mut choices, mut versions) = (BTreeMap::new(), Vec::new());
    for node in nodes.iter().filter(|node| !node.programs().is_empty()) {
        let current = run.host(&node.name).and_then(|host| installed_version(run, &host));
        // A restore changes versions only on request, because the inventory may lag behind.
        let keeps_version = node.is_read_only
            || joins(run, &node.name) == Some(false)
            || (run.is_past_fence() && run.extra_var(VERSION).is_none());
        let kept = current.clone().filter(|_| keeps_version);
        let is_kept = kept.is_some() || node.is_read_only;
        let target = kept.unwrap_or_else(|| node.release.version.clone());
        versions.push(NodeVersion {
            node: node.name.clone(),
            is_server: node.role == Role::Server,
            now: current.clone(),
            to: (!is_kept).then(|| target.clone()),
        });
        choices.insert(node.name.clone(), VersionChoice { current, target, is_kept });
    }
    if let (Err(finding), false) = (check_kubernetes_skew(&versions), run.is_past_fence()) {
        run.refuse_run(finding)?;
    }
    Ok(choices)
}

/// Refuses to turn Kubernetes off, or to change its version without the drains of an upgrade.
pub(super) fn check_unchanged(run: &dyn RunState, is_enabled: bool) -> Result<(), Failure> {
    for host in run.hosts().iter().filter(|host| joins(run, host.name).is_none()) {
        let Some(current) = installed_version(run, host) else { continue };
        let name = host.name;
        if !is_enabled {
            return Err(bad_input(format!(
                "{name} runs Kubernetes {current}, but the inventory has no `{VERSION}`"
            ))
            .hint(format!(
                "set `{VERSION}: {current}`; only `k3sup-rs reset` removes Kubernetes"
            )));
        }
        let Some(Var::Plain(source)) = run.prepared_var(name, "kubernetes_source") else {
            continue;
        };
        if let Some(target) = source
            .get("version")
            .and_then(|version| version.as_str())
            .filter(|target| *target != current)
        {
            let message =
                format!("{name} runs Kubernetes {current}, but the inventory has {target}");
            let upgrade =
                Remedy::run("upgrade").which("changes the version, with a snapshot and drains");
            let mut refusal = Problem::new(message, upgrade);
            // In the middle of an upgrade, the old version would be refused too.
            if run
                .hosts()
                .iter()
                .all(|it| installed_version(run, it).is_none_or(|it| it == current))
            {
                let keep =
                    format!("set `{VERSION}: {current}`, and revert any `kubernetes_bin_dir`");
                let keep = Remedy::manual(keep).then_again();
                refusal = refusal
                    .or(keep.to("keep the version, or to apply other edits before the upgrade"));
            }
            return Err(refusal.nothing_changed().into());
        }
    }
    Ok(())
}
