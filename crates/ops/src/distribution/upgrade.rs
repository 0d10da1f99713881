//! Version selection and version skew.

use async_trait::async_trait;
use k3sup_rs_cluster::rolling::skew::SkewDatastore;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_runner::reach::InventoryConnector;

use crate::Context;
use crate::client::{ClientResult, HostClient};
use crate::upgrade::FollowUp;

/// The result of resolving the version to upgrade to.
pub(crate) struct UpgradeTarget {
    /// The version, if it can be known before the hosts are read.
    pub(crate) version: Option<String>,
    /// The version of Kubernetes that the cluster will run, if it is known.
    pub(crate) kubernetes: Option<String>,
    /// The action that the user must take after an upgrade to an explicitly requested version.
    pub(crate) follow_up: Option<FollowUp>,
}

/// Selects and checks the versions of nodes.
#[async_trait(?Send)]
pub(crate) trait Upgrade {
    /// Resolves `to`, and sets the variables in `inventory` that make the playbook install it.
    async fn resolve_target(
        &self,
        context: &Context,
        inventory: &mut Inventory,
        to: Option<&str>,
    ) -> Result<UpgradeTarget, Failure>;

    /// Returns the release of Kubernetes or K3s that is installed on the host of `client`.
    async fn installed_release(
        &self,
        client: &mut HostClient<'_>,
        layout: &Layout,
    ) -> ClientResult<Option<String>>;

    /// Returns the release that the servers run after a restore, if `installed` is the current one.
    fn release_after_restore(
        &self,
        inventory: &Inventory,
        installed: Option<&str>,
    ) -> Option<String>;

    /// Returns the kind of datastore, which determines the allowed version skew.
    fn datastore(&self, inventory: &Inventory) -> SkewDatastore;

    /// Checks that a node with the version in `inventory` may join the running cluster.
    async fn check_joining_version(
        &self,
        _context: &Context,
        _inventory: &Inventory,
        _connector: &InventoryConnector,
    ) -> Result<(), Failure> {
        Ok(())
    }
}
