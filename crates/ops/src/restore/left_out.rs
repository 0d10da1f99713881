//! Moves the pods of the servers that a restore or recovery has left out.

use std::time::Duration;

use k3sup_rs_ansible::template::Engine;
use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_kube::__private::vacate_lost_nodes;
use k3sup_rs_kube::Client;
use k3sup_rs_runner::waiter::Waiter;

use super::job::RestoreJob;

/// The time in which a new controller manager takes the lead and notices an absent node.
const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_secs(2);

/// Waits until Kubernetes has noticed their absence, because Services use their pods until then.
pub(super) async fn move_pods(job: &RestoreJob<'_>, client: &Client) -> Result<(), Failure> {
    if job.leave_out.is_empty() {
        return Ok(());
    }
    let (engine, names) = (Engine::new(), job.leave_out.join(", "));
    let hosts = job.inventory.servers().filter(|host| job.is_left_out(&host.name));
    let addresses = hosts.map(|host| configured_address(&engine, &host.name, &host.vars));
    let nodes: Vec<String> = addresses.chain(job.leave_out.iter().cloned()).collect();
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
    job.report_notice("unmoved", &format!("the pods of {names} were not moved: {obstacle}"))
}
