//! Keeps Services from sending requests to the addresses that pods had in the snapshot.

use std::cell::Cell;
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::former_addresses::PodAddresses;

use super::job::RestoreJob;
use crate::kubernetes;

const INTERVAL: Duration = Duration::from_millis(250);

/// The time that a cluster in need of a restore gets to list its pods.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The addresses that are still valid after a restore.
pub(super) struct ValidEndpoints<'a> {
    job: &'a RestoreJob<'a>,
    addresses: PodAddresses,
    is_done: Cell<bool>,
}

impl<'a> ValidEndpoints<'a> {
    /// Reads them before the servers stop. If the cluster cannot tell, none is valid.
    pub(super) async fn read(job: &'a RestoreJob<'a>, is_serving: bool) -> Self {
        let mut addresses = None;
        if is_serving {
            let read = async {
                let addresses = PodAddresses::read(&connect(job).await?).await;
                addresses.map_err(|error| Failure::new(ExitCode::HostFailed, error.to_string()))
            };
            let late =
                |_| Err(Failure::new(ExitCode::Unreachable, "the API does not respond in time"));
            let read = tokio::time::timeout(READ_TIMEOUT, read).await.unwrap_or_else(late);
            addresses = job
                .context
                .or_warn(read, "Services will have no endpoints until the pods report again");
        }
        Self { job, addresses: addresses.unwrap_or_default(), is_done: Cell::new(false) }
    }

    /// Runs `start`, and withdraws the other addresses as soon as an API server answers. The nodes'
    /// proxies read them from that moment on.
    pub(super) async fn enforce_during<T>(&self, start: impl Future<Output = T>) -> T {
        let withdraw = async {
            while !self.is_done.get() {
                if let Ok(client) = connect(self.job).await {
                    self.is_done.set(self.addresses.withdraw_others(&client).await.is_ok());
                }
                tokio::time::sleep(INTERVAL).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            result = start => result,
            never = Box::pin(withdraw) => never,
        }
    }
}

async fn connect(job: &RestoreJob<'_>) -> Result<Client, Failure> {
    let without = |rest: Inventory, name: &String| rest.without(name);
    let inventory = job.leave_out.iter().fold(job.inventory.clone(), without);
    Box::pin(kubernetes::connect(&inventory, &job.context.connector(&inventory)?)).await
}
