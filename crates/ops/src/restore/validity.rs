//! Withdraws what earlier data brings back, but must not count again: the addresses that pods had in a
//! snapshot, and the access that has been revoked since.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_kube::access::{self, Grants};
use k3sup_rs_kube::former_addresses::PodAddresses;
use k3sup_rs_kube::{Client, retry};
use k3sup_rs_protocol::ApiError;

use super::job::RestoreJob;
use crate::{failures, kubernetes};

const INTERVAL: Duration = Duration::from_millis(250);

/// The time that a cluster in need of a restore gets to list its objects.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What is still valid after a restore.
pub(super) struct Validity<'a> {
    job: &'a RestoreJob<'a>,
    /// The addresses, until the others are withdrawn. A recovery or rollback withdraws none.
    addresses: RefCell<Option<PodAddresses>>,
    grants: Grants,
    has_revoked: Cell<bool>,
    /// Whether each server may drop all bindings when it starts, as a built-in one does in a rollback.
    is_rollback: bool,
    /// The users who have lost an account or a binding.
    affected: RefCell<BTreeSet<String>>,
}

fn failed(error: &ApiError) -> Failure {
    Failure::new(ExitCode::HostFailed, error.to_string())
}

impl<'a> Validity<'a> {
    /// Reads it before the servers stop. Unless a cluster that `is_current` can tell, nothing is valid.
    pub(super) async fn read(
        job: &'a RestoreJob<'a>,
        is_current: bool,
        has_snapshot: bool,
        is_rollback: bool,
    ) -> Self {
        let mut valid = None;
        if is_current {
            let read = async {
                let client = connect(job).await?;
                let both = futures::try_join!(PodAddresses::read(&client), Grants::read(&client));
                both.map_err(|error| failed(&error))
            };
            let late =
                |_| Err(Failure::new(ExitCode::Unreachable, "the API does not respond in time"));
            let read = tokio::time::timeout(READ_TIMEOUT, read).await.unwrap_or_else(late);
            let consequence = "personal credentials end, and Services may have no endpoints until the pods report again";
            valid = job.context.or_warn(read, consequence);
        }
        let (addresses, grants) = valid.unwrap_or_default();
        Self {
            job,
            addresses: RefCell::new(has_snapshot.then_some(addresses)),
            grants,
            has_revoked: Cell::new(false),
            is_rollback,
            affected: RefCell::default(),
        }
    }

    /// Runs `start`, and withdraws everything else as soon as an API server answers, because clients and
    /// the nodes' proxies use it from that moment on.
    pub(super) async fn enforce_during<T>(&self, start: impl Future<Output = T>) -> T {
        let withdraw = async {
            while !self.has_revoked.get() || self.addresses.borrow().is_some() {
                if let Ok(client) = connect(self.job).await {
                    // `conclude` reports a failure that lasts.
                    drop(self.revoke(&client).await);
                    let addresses = self.addresses.borrow().clone();
                    if let Some(addresses) = addresses
                        && addresses.withdraw_others(&client).await.is_ok()
                    {
                        self.addresses.take();
                    }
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

    async fn revoke(&self, client: &Client) -> Result<(), ApiError> {
        if !self.has_revoked.get() {
            let note_loss = |user: &str| self.affected.borrow_mut().extend([user.to_owned()]);
            self.grants.revoke_others(client, note_loss).await?;
            self.has_revoked.set(true);
        }
        Ok(())
    }

    /// Makes sure that no revoked access has returned, and names the users who need a new one.
    pub(super) async fn conclude(&self) -> Result<(), Failure> {
        if self.is_rollback {
            self.has_revoked.set(false);
        }
        if !self.has_revoked.get() {
            let revoke = async {
                let client = connect(self.job).await?;
                retry(|| self.revoke(&client)).await.map_err(|error| failed(&error))
            };
            let (result, doubt) = (revoke.await, "revoked credentials may be valid again");
            let mut servers = self.job.inventory.servers();
            if !self.grants.is_empty() || servers.any(|it| it.vars.get("cluster_users").is_some()) {
                let delete = Remedy::kubectl(access::NAMESPACE, "delete serviceaccounts --all");
                let remedy = delete.to("revoke all once the API responds").then(Remedy::up());
                result.map_err(|failure| failures::prefixed(doubt, failure).hint(remedy))?;
            } else {
                self.job.context.or_warn(result, doubt);
            }
        }
        let users = Vec::from_iter(self.affected.take());
        if users.is_empty() {
            return Ok(());
        }
        let renew = Remedy::run("kubeconfig --user NAME").which("issues a new credential");
        let text = format!(
            "withdrew the restored access of {}, which the cluster had not confirmed; {}",
            list(&users),
            Remedy::up().to("give those in the inventory their access again").then(renew)
        );
        self.job.report_notice("revoked", &text)
    }
}

async fn connect(job: &RestoreJob<'_>) -> Result<Client, Failure> {
    let without = |rest: Inventory, name: &String| rest.without(name);
    let inventory = job.leave_out.iter().fold(job.inventory.clone(), without);
    Box::pin(kubernetes::connect(&inventory, &job.context.connector(&inventory)?)).await
}
