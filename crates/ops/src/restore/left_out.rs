//! Moves the pods of the servers that a restore or recovery has left out.

use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::Host;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::maintenance::vacate_lost_nodes;
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_template::Engine;

use super::job::RestoreJob;

/// The time in which a new controller manager takes the lead and notices an absent node.
const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_secs(2);

/// Waits until Kubernetes has noticed the absence of `hosts`, because Services use their pods until then.
pub(super) async fn move_pods(
    job: &RestoreJob<'_>,
    client: &Client,
    hosts: &[&Host],
) -> Result<(), Failure> {
    if hosts.is_empty() {
        return Ok(());
    }
    let engine = Engine::new();
    let mut nodes: Vec<String> = hosts.iter().map(|host| host.name.clone()).collect();
    let names = nodes.join(", ");
    nodes.extend(hosts.iter().map(|host| configured_address(&engine, &host.name, &host.vars)));
    let mut waiter = Waiter::new("Kubernetes", TIMEOUT, INTERVAL);
    let obstacle = loop {
        let reason = match vacate_lost_nodes(client, &nodes).await {
            Ok(Some(pods)) if pods.is_empty() => return Ok(()),
            Ok(Some(pods)) => {
                let text = format!("replacing the stateless pods of {names}: {}", pods.join(", "));
                return job.report_notice("moved", &text);
            }
            Ok(None) => "a server that is left out still counts as ready",
            Err(error) => break error.to_string(),
        };
        if !waiter.retry(job.context, reason).await? {
            break reason.to_owned();
        }
    };
    let text = format!(
        "the pods of {names} were not moved ({obstacle}); Kubernetes evicts them five minutes \
         after their node has become not ready"
    );
    job.report_notice("unmoved", &text)
}
