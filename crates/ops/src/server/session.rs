//! An open session on one server, for commands that talk to its node without a playbook.

use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_safeguards::address::NodeLocation;
use k3sup_rs_template::Engine;

use crate::client::{ClientResult, HostClient};

/// A connected server.
pub(crate) struct ServerSession {
    /// The name in the inventory.
    pub(crate) name: String,
    /// The paths and addresses of its node.
    pub(crate) location: NodeLocation,
    pub(crate) facts: Facts,
    pub(crate) client: HostClient<'static>,
}

impl ServerSession {
    /// Connects to `host` and locates its node.
    pub(crate) async fn open(
        inventory: &Inventory,
        connector: &InventoryConnector,
        host: &Host,
    ) -> ClientResult<Self> {
        let mut client = HostClient::connect(connector, host).await?;
        let facts = client.facts().await?;
        let location = locate(inventory, host, &facts);
        Ok(Self { name: host.name.clone(), location, facts, client })
    }

    /// Returns whether the node's service runs, or is being started or restarted.
    pub(crate) async fn is_running(&mut self) -> ClientResult<bool> {
        self.client.is_running(&self.location.layout.service).await
    }

    /// Returns the cluster as the node sees it, or `None` if the node does not respond.
    pub(crate) async fn cluster_view(&mut self) -> ClientResult<Option<ClusterView>> {
        self.client.cluster_view(self.location.cluster_read()).await
    }
}

/// Locates the node of the server `host`.
pub(crate) fn locate(inventory: &Inventory, host: &Host, facts: &Facts) -> NodeLocation {
    let (engine, distribution) = (Engine::new(), inventory.distribution);
    NodeLocation::locate(&engine, &host.name, Role::Server, &host.vars, facts, distribution)
}
