//! Names the network policies that start or cease to have an effect.

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_kube::json::text;
use k3sup_rs_protocol::health::PolicyEnforcement;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use super::{Intent, Observation, Verdict, notice};
use crate::node::settings_of;

/// Returns whether a node with this variable `kubernetes_node` enforces network policies.
pub(crate) fn will_enforce(node: Option<&Var>) -> bool {
    matches!(node, Some(Var::Plain(node)) if node.pointer("/addons/network_policies") == Some(&Json::Bool(true)))
}

pub(super) fn start_to_apply(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let enforces = |host: &HostRun| will_enforce(observation.prepared_var(host, "kubernetes_node"));
    let describe = |(nodes, policies)| {
        notice(format!(
            "these network policies start to apply on {nodes}, which is undone if an application stops being ready: {policies}"
        ))
    };
    Ok(Vec::from_iter(affected(intent, observation, enforces, false)?.map(describe)))
}

/// Opening pods harms no application, so no verification would notice it.
pub(super) fn stay_in_force(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let is_disabled = !observation.is_k3s()
        && observation
            .hosts()
            .any(|host| host.is_server() && settings_of(host).disable_network_policy());
    let refuse = |(nodes, policies)| {
        let message = format!(
            "`disable-network-policy` would open the pods on {nodes} that these policies protect: {policies}"
        );
        let accept = Remedy::again_with("--keep-changes")
            .when("something else enforces them, or you accept that");
        Problem::new(message, Remedy::manual("remove that setting").then_again())
            .or(accept)
            .nothing_changed()
    };
    Ok(Vec::from_iter(affected(intent, observation, |_| is_disabled, true)?.map(refuse)))
}

/// Lists the restarting nodes that are `selected` and whose enforcement `is_on` now, and the policies, if there are both.
fn affected(
    intent: &Intent,
    observation: &Observation<'_, '_>,
    selected: impl Fn(&HostRun) -> bool,
    is_on: bool,
) -> Result<Option<(String, String)>, ReadError> {
    let hosts = observation.hosts().filter(|host| intent.restarts(host) && selected(host));
    let hosts = Vec::from_iter(hosts.map(HostRun::name));
    if hosts.is_empty() {
        return Ok(None);
    }
    let policies = observation.objects("/apis/networking.k8s.io/v1/networkpolicies")?;
    if policies.is_empty() {
        return Ok(None);
    }
    let annotation =
        format!("/metadata/annotations/{}", PolicyEnforcement::ANNOTATION.replace('/', "~1"));
    let enforces = |node| {
        serde_json::from_str(text(node, &annotation)).ok() == Some(PolicyEnforcement::Enforced)
    };
    let nodes = observation.objects("/api/v1/nodes")?;
    let nodes = nodes
        .iter()
        .filter(|node| enforces(node) == is_on)
        .map(|node| text(node, "/metadata/name"));
    let nodes = Vec::from_iter(nodes.filter(|name| hosts.contains(name)));
    let name = |policy| {
        format!("{}/{}", text(policy, "/metadata/namespace"), text(policy, "/metadata/name"))
    };
    Ok((!nodes.is_empty())
        .then(|| (list(&nodes), list(&Vec::from_iter(policies.iter().map(name))))))
}
