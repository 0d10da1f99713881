//! Observes a cluster's health, from the store up to the pods.

use k3sup_rs_cluster::health::{ClusterHealth, HealthScope};
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::Context;
use crate::preflight::read_only_job;

/// Returns the cluster's health, without changing anything. Faults, including unreachable hosts, are
/// part of the result.
pub async fn health(context: &Context, scope: HealthScope) -> Result<ClusterHealth, Failure> {
    let inventory = context.inventory()?;
    observe(&inventory, &context.connector(&inventory)?, scope).await
}

/// Like [`health`], with the caller's connections.
pub(crate) async fn observe(
    inventory: &Inventory,
    connector: &InventoryConnector,
    scope: HealthScope,
) -> Result<ClusterHealth, Failure> {
    let job = read_only_job(inventory, None, connector);
    Box::pin(k3sup_rs_safeguards::health::observe(job, scope, &mut SilentSink)).await
}

/// Drops the events, which only repeat that a host is unreachable.
struct SilentSink;

impl EventSink for SilentSink {
    fn event(&mut self, _: &Event) {}
}
