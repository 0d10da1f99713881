//! Refuses a new DNS domain. Running pods keep the old one, and the DNS servers drop it only minutes
//! after the run, so no verification could notice the harm.

use k3sup_rs_cluster::protocol::{ApiAnswer, ApiQuery};
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;
use serde_json::Value as Json;

use super::{api, applies, keeps_changes};
use crate::Run;
use crate::node::settings_of;

async fn domain_of(run: &mut Run<'_>, node: &str) -> Option<String> {
    let query = ApiQuery::Get(format!("/api/v1/nodes/{node}/proxy/configz"));
    let Ok(ApiAnswer::Response(Ok(body))) = api::ask(run, query).await else { return None };
    let config: Json = serde_json::from_str(&body.0).ok()?;
    Some(config.pointer("/kubeletconfig/clusterDomain")?.as_str()?.to_owned())
}

/// Fails if no kubelet gives its pods the inventory's domain.
pub(crate) async fn check_domain(run: &mut Run<'_>) -> Result<(), Failure> {
    let server = run.hosts.iter().find(|host| host.is_server() && !host.is_out);
    let Some(server) = server.filter(|_| applies(run) && !keeps_changes(run)) else {
        return Ok(());
    };
    let wanted = settings_of(server).cluster_domain().unwrap_or_else(|| "cluster.local".to_owned());
    let hosts = run.hosts.iter().filter(|host| !host.is_out && host.lab_root().is_empty());
    let nodes: Vec<_> = hosts.map(|host| run.cluster.node_name(host.name()).to_owned()).collect();
    let mut current = None;
    for node in nodes {
        current = domain_of(run, &node).await.or(current);
        if current.as_ref() == Some(&wanted) {
            return Ok(());
        }
    }
    let Some(current) = current else { return Ok(()) };
    let message = format!(
        "with `cluster-domain: {wanted}`, the running pods would resolve no Service: they have the domain {current}"
    );
    let keep = Remedy::manual(format!("set `cluster-domain: {current}`")).then_again();
    let change = Remedy::again_with("--keep-changes")
        .then(Remedy::manual("recreate all pods"))
        .to("change the domain");
    Err(Refusal::new(run.context.masker.mask(&message), keep).or(change).nothing_changed().into())
}
