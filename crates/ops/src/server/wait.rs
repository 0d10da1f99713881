//! Waits for a server that is restarting, so that a command does not mistake the cluster for dead.
//!
//! K3s exits when it loses its leader election, for example while etcd elects a new leader, and its
//! service starts it again.

use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_safeguards::{Requirement, require_nodes};

use super::{ActiveServer, ServerSession};
use crate::context::Context;
use crate::observer::Discard;
use crate::preflight::read_only_job;

/// The time that a restarting server has to respond.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns a server that responds. If none does, retries for up to 90 seconds, provided that a
/// server's service is running or starting, and that the servers are not known to be down.
///
/// # Errors
/// Fails if no server responds.
pub(crate) async fn wait_for_active<'a>(
    context: &Context,
    inventory: &'a Inventory,
    connector: &InventoryConnector,
) -> Result<ActiveServer<'a>, Failure> {
    let mut failure = match super::find_active(inventory, connector).await {
        Ok(server) => return Ok(server),
        Err(failure) => failure,
    };
    let checks = inventory.servers().map(|host| running_service(inventory, connector, host));
    let running: Vec<&str> =
        futures::future::join_all(checks).await.into_iter().flatten().collect();
    if running.is_empty() {
        return Err(failure);
    }
    refuse_outage(inventory, connector).await?;
    let running = running.join(", ");
    context.warning(&format!(
        "no server answers yet; waiting up to {} s for {running}, which may be restarting",
        RESTART_TIMEOUT.as_secs(),
    ));
    let mut waiter = Waiter::new(&running, RESTART_TIMEOUT, RETRY_INTERVAL);
    while waiter.retry(context, "no node answers").await? {
        match super::find_active(inventory, connector).await {
            Ok(server) => return Ok(server),
            Err(latest) => failure = latest,
        }
    }
    Err(failure)
}

/// Fails if the servers are down for a reason that waiting does not remove.
pub(crate) async fn refuse_outage(
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<(), Failure> {
    let job = read_only_job(inventory, Some("servers"), connector);
    require_nodes(job, Requirement::AnyServer, &mut Discard).await
}

/// Returns the name of `host` if its server's service is running or starting.
async fn running_service<'a>(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &'a Host,
) -> Option<&'a str> {
    let mut server = ServerSession::open(inventory, connector, host).await.ok()?;
    server.is_running().await.ok()?.then_some(host.name.as_str())
}
