//! The networks of pods and Services, which are the same on all servers and never change.

use std::path::Path;

use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::RunState;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_node::node::config::{ClusterNetwork, ConfigValues, ServerConfig};

use super::{NodePlan, bad_input};

const SETTINGS: [&str; 4] = ["cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"];

/// Returns the networks that a server with these settings would have.
pub(super) fn configured(settings: NodeSettings<'_>) -> Result<ClusterNetwork, String> {
    let given: Vec<(&str, String)> =
        SETTINGS.into_iter().filter_map(|key| Some((key, settings.config_text(key)?))).collect();
    let required = [("kubernetes-dir", "/"), ("node-name", "localhost"), ("node-ip", "127.0.0.1")];
    let flags = given.iter().map(|(key, value)| (*key, value.as_str())).chain(required);
    let values = ConfigValues::from_command_line(flags.map(|(key, value)| (key, vec![value])));
    let server = ServerConfig::from_values(&values, Path::new("/"))
        .map_err(|error| format!("`config`: {error}"))?;
    server
        .node
        .kubernetes
        .map(|kubernetes| kubernetes.network)
        .ok_or_else(|| "no Kubernetes".to_owned())
}

/// Describes the servers whose networks differ from the first one's.
pub(super) fn differences(nodes: &[NodePlan]) -> Vec<String> {
    let mut servers = nodes.iter().filter(|node| node.network.is_some());
    let Some(first) = servers.next() else { return Vec::new() };
    let difference = |node: &NodePlan| {
        format!("{} and {} must have the same `{}`", first.name, node.name, SETTINGS.join("`, `"))
    };
    servers.filter(|node| node.network != first.network).map(difference).collect()
}

/// Refuses networks other than those in which the cluster has assigned addresses.
pub(super) fn check_unchanged(run: &dyn RunState, nodes: &[NodePlan]) -> Result<(), Failure> {
    let running = run.cluster_view().and_then(|view| view.kubernetes.as_ref());
    let wanted = nodes.iter().find_map(|node| node.network.as_ref());
    let Some((running, wanted)) = running.zip(wanted) else { return Ok(()) };
    for (key, now, to) in [
        ("cluster-cidr", &running.cluster_cidr, &wanted.cluster_cidr),
        ("service-cidr", &running.service_cidr, &wanted.service_cidr),
    ] {
        if !now.is_empty() && now != to {
            return Err(bad_input(format!(
                "`{key}` cannot change from {now} to {to}: the cluster has assigned addresses in it"
            ))
            .hint(format!("set `{key}: {now}` in `config`; nothing was changed")));
        }
    }
    Ok(())
}
