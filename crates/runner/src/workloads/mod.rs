//! Reads what the inventory puts on the nodes and into the cluster, before anything is changed:
//! files, manifests, charts, labels and taints.

mod charts;
mod files;
mod helm;
mod jinja;
mod kustomize;
mod manifests;
mod nodes;
mod releases;
mod sources;
mod variables;

use std::sync::Arc;

use k3sup_rs_ansible::template::{Var, Vars};
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{EmptySource, ManifestSet, NodeMetadata};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::RunState as _;
use serde_json::json;

use crate::Run;

/// The inventory's Kubernetes objects.
#[derive(Debug, Default)]
pub(crate) struct Workloads {
    pub(crate) objects: ManifestSet,
    pub(crate) nodes: Vec<NodeMetadata>,
}

impl Run<'_> {
    /// Renders and validates everything, and sets each node's variables `k3sup_files` and
    /// `k3sup_helm`.
    pub(crate) async fn prepare_workloads(&mut self) -> Result<(), Failure> {
        let refusal = |reason: String| {
            Failure::new(ExitCode::BadInput, self.context.masker.mask(&reason))
                .hint("nothing was changed")
        };
        let is_node = |host: &crate::hosts::host::HostRun| {
            matches!(host.fleet.role, Some(Role::Server | Role::Agent))
        };
        let has_kubernetes = self.cluster.has_kubernetes();
        if !has_kubernetes
            && !self
                .hosts
                .iter()
                .any(|host| is_node(host) && host.fleet.vars.get("files").is_some())
        {
            return Ok(());
        }
        let engine = &self.context.engine;
        let mut hosts = self.hosts_with_vars();
        hosts.retain(|(host, _)| matches!(host.role, Some(Role::Server | Role::Agent)));
        // A template may need facts, so it is rendered for a host that has them.
        hosts.sort_by_key(|(host, _)| host.facts.is_none());
        let (mut workloads, mut host_vars) = (Workloads::default(), Vec::new());
        for (host, vars) in hosts.iter().filter(|(host, _)| !host.is_read_only) {
            let Some(facts) = host.facts else { continue };
            let invalid = |reason: String| refusal(format!("{}: {reason}", host.name));
            let root = facts.lab_root.as_deref().unwrap_or_default();
            host_vars.push((
                host.name.to_owned(),
                "k3sup_files",
                files::read(&self.context, vars, root).map_err(invalid)?,
            ));
            if self.cluster.has_kubelet(host.name) {
                let name = self.cluster.node_name(host.name);
                workloads.nodes.push(nodes::metadata(engine, vars, name).map_err(invalid)?);
            }
        }
        if has_kubernetes && !self.context.options.past_fence {
            let servers = hosts.iter().filter(|(host, _)| host.role == Some(Role::Server));
            let servers: Vec<&Vars> = servers.map(|(_, vars)| vars).collect();
            workloads.objects = self.read_manifests(&servers).await.map_err(refusal)?;
            workloads.objects.empty_sources.extend(self.unobserved_kubelets());
            let uses_helm = workloads.objects.helm.is_some()
                && servers.iter().any(|vars| vars.get("charts").is_some());
            let may_download = !workloads.objects.releases().is_empty() && !self.is_check_mode();
            for (host, vars) in &hosts {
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
        self.cluster.workloads = Some(Arc::new(workloads));
        for (host, name, value) in host_vars {
            self.cluster.extra_host_vars.entry(host).or_default().insert(name.to_owned(), value);
        }
        Ok(())
    }

    /// Returns an empty source if every node that may run pods is unreachable or outside `--limit`.
    /// The distribution then leaves out its own manifests, as it does for a cluster without pods.
    fn unobserved_kubelets(&self) -> Option<EmptySource> {
        let mut observed = self.hosts();
        observed.retain(|host| host.facts.is_some());
        let is_decided = observed.iter().any(|host| {
            self.cluster.has_kubelet(host.name)
                || host.facts.is_some_and(|it| it.lab_root.is_some())
        });
        let mut nodes = self
            .fleet
            .hosts
            .iter()
            .filter(|host| matches!(host.role, Some(Role::Server | Role::Agent)));
        let is_partial =
            !is_decided && nodes.any(|node| observed.iter().all(|host| host.name != node.name));
        let message = "no node that runs pods takes part in this run; run `up` on all hosts";
        is_partial.then(|| EmptySource::new("the nodes that run pods", message))
    }

    /// Sets the variable `k3sup_rollout`, which has the sizes of the batches in which agents restart.
    pub(crate) fn plan_rollout(&mut self) {
        let agents = self.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent));
        let agents: Vec<_> = agents.filter(|host| !host.is_out && !host.observe_only).collect();
        let Some(first) = agents.first() else { return };
        let configured = k3sup_rs_distribution::settings::eval_host_var(
            &self.context.engine,
            &first.fleet.vars,
            "agent_batch",
        );
        let default = self.cluster.has_kubernetes().then_some(1);
        let Some(batch) = configured.and_then(|batch| batch.parse().ok()).or(default) else {
            return;
        };
        // A broken agent is repaired first, and runs by the time of its batch.
        let running = agents.iter().map(|host| {
            let is_installed = self.node_service(host).is_some_and(|service| service.exists);
            self.cluster.is_ready(host.name()) || (is_installed && !self.context.options.past_fence)
        });
        let rollout = json!({ "batch": batch, "batches_of_up": batches_of_up(running, batch) });
        Arc::make_mut(&mut self.special_vars)
            .insert("k3sup_rollout".to_owned(), Var::Plain(rollout));
    }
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
