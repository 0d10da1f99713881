//! An open session on one server, for commands that talk to its node without a playbook.

use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{Change, MeasureRequest, MeasureResult, Read, ReadResult};
use k3sup_rs_runner::address::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

/// A connected server. The errors of its methods start with its name.
pub(crate) struct ServerSession {
    /// The name in the inventory.
    pub(crate) name: String,
    /// The paths and addresses of its node.
    pub(crate) location: NodeLocation,
    /// The directory that acts as `/` on a lab host.
    pub(crate) lab_root: Option<String>,
    /// The open session.
    pub(crate) session: Box<dyn Session>,
}

impl ServerSession {
    /// Connects to `host` and locates its node.
    pub(crate) async fn open(
        inventory: &Inventory,
        reach: &InventoryConnector,
        host: &Host,
    ) -> Result<Self, String> {
        let name = host.name.clone();
        let mut session = super::session(reach, host).await.map_err(|failure| failure.message)?;
        let facts = super::facts(session.as_mut()).await.map_err(|why| format!("{name}: {why}"))?;
        let distribution = inventory.distribution;
        let location =
            NodeLocation::of(&Engine::new(), &name, Role::Server, &host.vars, &facts, distribution);
        Ok(Self { name, location, lab_root: facts.lab_root, session })
    }

    /// Performs one read.
    pub(crate) async fn read(&mut self, read: Read) -> Result<ReadResult, String> {
        let answer = self.session.read(vec![read]).await.map_err(|why| self.error(&why))?.pop();
        answer.ok_or_else(|| self.unexpected())?.map_err(|why| self.error(&why))
    }

    /// Takes one measurement.
    pub(crate) async fn measure(&mut self, what: MeasureRequest) -> Result<MeasureResult, String> {
        match self.read(Read::Measure(what)).await? {
            ReadResult::Measured(measured) => Ok(measured),
            _ => Err(self.unexpected()),
        }
    }

    /// Applies one change.
    pub(crate) async fn change(&mut self, change: Change) -> Result<(), String> {
        let answer = self.session.change(vec![change]).await.map_err(|why| self.error(&why))?.pop();
        answer.ok_or_else(|| self.unexpected())?.map(drop).map_err(|why| self.error(&why))
    }

    /// Returns whether the node's service runs, or is being started or restarted.
    pub(crate) async fn is_running(&mut self) -> Result<bool, String> {
        match self.read(Read::Service { name: self.location.layout.service.clone() }).await? {
            ReadResult::Service(service) => Ok(service.active || service.starting),
            _ => Err(self.unexpected()),
        }
    }

    /// Returns the error for a reply of the wrong kind.
    pub(crate) fn unexpected(&self) -> String {
        self.error(&"unexpected reply from the executor")
    }

    fn error(&self, why: &dyn std::fmt::Display) -> String {
        format!("{}: {why}", self.name)
    }
}
