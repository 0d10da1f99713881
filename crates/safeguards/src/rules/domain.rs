//! Refuses a new DNS domain. Running pods keep the old one, and the DNS servers drop it only minutes
//! after the run, so no verification could notice the harm.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::k3s::flags::Hazard;

use super::{Intent, Observation, Verdict};
use crate::node::settings_of;

/// Fails if no kubelet gives its pods the inventory's domain.
pub(super) fn stays(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let changes = intent.hazards().any(|(_, hazard, _)| matches!(hazard, Hazard::PodDomain));
    let applies = changes && !intent.restarting.is_empty() && !intent.is_restoring;
    let Some(server) = observation.hosts().find(|host| applies && host.is_server()) else {
        return Ok(Vec::new());
    };
    let wanted = settings_of(server).cluster_domain().unwrap_or_else(|| "cluster.local".to_owned());
    let (cluster, mut current) = (observation.cluster(), None);
    for host in
        observation.hosts().filter(|host| host.lab_root().is_empty() && observation.is_ready(host))
    {
        let config = observation
            .object(&format!("/api/v1/nodes/{}/proxy/configz", cluster.node_name(host.name())))?;
        match config.pointer("/kubeletconfig/clusterDomain").and_then(|domain| domain.as_str()) {
            Some(domain) if domain == wanted => return Ok(Vec::new()),
            domain => current = domain.map(str::to_owned).or(current),
        }
    }
    let Some(current) = current else { return Ok(Vec::new()) };
    let message = format!(
        "with `cluster-domain: {wanted}`, the running pods would resolve no Service: they have the domain {current}"
    );
    let keep = Remedy::manual(format!("set `cluster-domain: {current}`")).then_again();
    let change = Remedy::again_with("--keep-changes")
        .then(Remedy::manual("recreate all pods"))
        .to("change the domain");
    Ok(vec![Problem::new(message, keep).or(change).nothing_changed()])
}
