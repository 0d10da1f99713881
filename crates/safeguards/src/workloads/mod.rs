//! Reads what the inventory puts on the nodes and into the cluster, before anything is changed:
//! kernel settings, files, manifests, charts, labels and taints.

mod charts;
mod files;
mod helm;
mod helmignore;
mod host_paths;
mod kernel;
mod kustomize;
mod manifests;
mod nodes;
mod programs;
mod releases;
mod sources;
pub(crate) mod users;
pub(crate) mod validation;
pub(crate) mod variables;
pub mod volumes;

use std::sync::Arc;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{EmptySource, ManifestSet, NodeMetadata};
use k3sup_rs_template::{Var, Vars};
use serde_json::json;

use self::manifests::read_manifests;
use crate::Run;
use crate::distribution::run_host;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;
use crate::phases::repair::node_service;

/// The inventory's Kubernetes objects.
#[derive(Debug, Default)]
pub(crate) struct Workloads {
    pub(crate) objects: ManifestSet,
    pub(crate) nodes: Vec<NodeMetadata>,
}

/// Renders and validates everything, and sets each node's variables `k3sup_kernel_settings`,
/// `k3sup_files`, `k3sup_public_files`, `k3sup_host_paths` and `k3sup_helm`.
pub(crate) async fn prepare_workloads(run: &mut Run<'_>) -> Result<(), Failure> {
    kernel::prepare(run)?;
    let refusal = |reason: String| {
        Failure::new(ExitCode::BadInput, run.context.masker.mask(&reason))
            .hint("nothing was changed")
    };
    let is_node = |host: &k3sup_rs_runner::hosts::host::HostRun| {
        matches!(host.fleet.role, Some(Role::Server | Role::Agent))
    };
    let has_kubernetes = run.cluster.has_kubernetes();
    if !has_kubernetes
        && !run.hosts.iter().any(|host| is_node(host) && host.fleet.vars.get("files").is_some())
    {
        return Ok(());
    }
    let engine = &run.context.engine;
    let mut hosts = run.hosts_with_vars();
    hosts.retain(|(host, _)| matches!(host.role, Some(Role::Server | Role::Agent)));
    // A template may need facts, so it is rendered for a host that has them.
    hosts.sort_by_key(|(host, _)| host.facts.is_none());
    let (mut workloads, mut host_vars) = (Workloads::default(), Vec::new());
    let mut file_sources = files::SourceCache::default();
    for (host, vars) in hosts.iter().filter(|(host, _)| !host.is_read_only) {
        let Some(facts) = host.facts else { continue };
        let invalid = |reason: String| refusal(format!("{}: {reason}", host.name));
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let [complete, public] =
            files::read(&run.context, vars, root, &mut file_sources).map_err(invalid)?;
        host_vars.push((host.name.to_owned(), "k3sup_files", complete));
        host_vars.push((host.name.to_owned(), "k3sup_public_files", public));
        if run.cluster.has_kubelet(host.name) {
            let name = run.cluster.node_name(host.name);
            workloads.nodes.push(nodes::metadata(engine, vars, name).map_err(invalid)?);
        }
    }
    if has_kubernetes && !run.context.options.past_fence {
        let servers = hosts.iter().filter(|(host, _)| host.role == Some(Role::Server));
        let servers: Vec<&Vars> = servers.map(|(_, vars)| vars).collect();
        workloads.objects = read_manifests(run, &servers, &mut Err).await.map_err(refusal)?;
        workloads.objects.empty_sources.extend(unobserved_kubelets(run));
        let uses_helm = workloads.objects.helm.is_some()
            && servers.iter().any(|vars| vars.get("charts").is_some());
        let may_download = !workloads.objects.releases().is_empty() && !run.context.options.check;
        let paths = host_paths::of(&workloads.objects.manifests);
        for (host, vars) in &hosts {
            let own = host_paths::on(&paths, run.cluster.node_name(host.name));
            if !own.is_empty() && run.cluster.has_kubelet(host.name) {
                host_vars.push((host.name.to_owned(), "k3sup_host_paths", Var::Plain(json!(own))));
            }
            let needs_helm = uses_helm && host.role == Some(Role::Server) && !host.is_read_only;
            if let Some(facts) = host.facts.filter(|_| needs_helm)
                && let Some(path) =
                    helm::program(engine, vars, &facts.architecture, may_download).await?
            {
                let path = Var::Plain(json!(path.to_string_lossy()));
                host_vars.push((host.name.to_owned(), "k3sup_helm", path));
            }
        }
    }
    run.cluster.workloads = Some(Arc::new(workloads));
    for (host, name, value) in host_vars {
        run.cluster.extra_host_vars.entry(host).or_default().insert(name.to_owned(), value);
    }
    if has_kubernetes { Box::pin(volumes::prepare(run)).await } else { Ok(()) }
}

/// Returns an empty source if every node that may run pods is unreachable or outside `--limit`.
/// The distribution then leaves out its own manifests, as it does for a cluster without pods.
fn unobserved_kubelets(run: &Run<'_>) -> Option<EmptySource> {
    let mut observed: Vec<_> = run.hosts.iter().map(|host| run_host(run, host)).collect();
    observed.retain(|host| host.facts.is_some());
    let is_decided = observed.iter().any(|host| {
        run.cluster.has_kubelet(host.name) || host.facts.is_some_and(|it| it.lab_root.is_some())
    });
    let mut nodes =
        run.fleet.hosts.iter().filter(|host| matches!(host.role, Some(Role::Server | Role::Agent)));
    let is_partial =
        !is_decided && nodes.any(|node| observed.iter().all(|host| host.name != node.name));
    let message = "no node that runs pods takes part in this run; run `up` on all hosts";
    is_partial.then(|| EmptySource::new("the nodes that run pods", message))
}

/// Sets the variable `k3sup_rollout`, which has the sizes of the batches in which agents restart.
pub(crate) fn plan_rollout(run: &mut Run<'_>) {
    let agents = run.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent));
    let agents: Vec<_> = agents.filter(|host| !host.is_out && !host.observe_only).collect();
    let Some(first) = agents.first() else { return };
    let default = run.cluster.has_kubernetes().then_some(1);
    let Some(batch) = settings_of(first).agent_batch().or(default) else {
        return;
    };
    // A broken agent is repaired first, and runs by the time of its batch.
    let running = agents.iter().map(|host| {
        let is_installed = node_service(&run.cluster, host).is_some_and(|service| service.exists);
        run.cluster.is_ready(host.name()) || (is_installed && !run.context.options.past_fence)
    });
    let rollout = json!({ "batch": batch, "batches_of_up": batches_of_up(running, batch) });
    Arc::make_mut(&mut run.special_vars).insert("k3sup_rollout".to_owned(), Var::Plain(rollout));
}

/// Splits the agents into batches with at most `batch` running ones. New agents join in parallel.
fn batches_of_up(running: impl Iterator<Item = bool>, batch: usize) -> Vec<usize> {
    let (mut sizes, mut size, mut running_count) = (Vec::new(), 0, 0);
    for is_running in running {
        if is_running && running_count == batch {
            sizes.push(std::mem::take(&mut size));
            running_count = 0;
        }
        size += 1;
        running_count += usize::from(is_running);
    }
    sizes.push(size);
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_agents_count_toward_a_batch() {
        let batches =
            |agents: &str, batch| batches_of_up(agents.chars().map(|agent| agent == 'R'), batch);
        assert_eq!(batches("nnnn", 1), [4]);
        assert_eq!(batches("RRnnR", 1), [1, 3, 1]);
        assert_eq!(batches("RRRRR", 2), [2, 2, 1]);
    }
}
