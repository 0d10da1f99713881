//! Names the network policies that have had no effect so far, and will have one.

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_kube::json::text;
use k3sup_rs_protocol::health::PolicyEnforcement;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use super::{Intent, Observation, Verdict, notice};

/// Returns whether a node with this variable `kubernetes_node` enforces network policies.
pub(crate) fn will_enforce(node: Option<&Var>) -> bool {
    matches!(node, Some(Var::Plain(node)) if node.pointer("/addons/network_policies") == Some(&Json::Bool(true)))
}

pub(super) fn start_to_apply(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let enforces =
        |host: &&HostRun| will_enforce(observation.prepared_var(host, "kubernetes_node"));
    let hosts = observation.hosts().filter(|host| intent.restarts(host)).filter(enforces);
    let hosts = Vec::from_iter(hosts.map(HostRun::name));
    if hosts.is_empty() {
        return Ok(Vec::new());
    }
    let policies = observation.objects("/apis/networking.k8s.io/v1/networkpolicies")?;
    if policies.is_empty() {
        return Ok(Vec::new());
    }
    let annotation =
        format!("/metadata/annotations/{}", PolicyEnforcement::ANNOTATION.replace('/', "~1"));
    let nodes = observation.objects("/api/v1/nodes")?;
    let open = nodes.iter().filter(|node| {
        serde_json::from_str(text(node, &annotation)).ok() != Some(PolicyEnforcement::Enforced)
    });
    let open = Vec::from_iter(
        open.map(|node| text(node, "/metadata/name")).filter(|name| hosts.contains(name)),
    );
    let name = |policy| {
        format!("{}/{}", text(policy, "/metadata/namespace"), text(policy, "/metadata/name"))
    };
    let message = format!(
        "these network policies start to apply on {}, which is undone if an application stops being ready: {}",
        list(&open),
        list(&Vec::from_iter(policies.iter().map(name)))
    );
    Ok(Vec::from_iter((!open.is_empty()).then(|| notice(message))))
}
