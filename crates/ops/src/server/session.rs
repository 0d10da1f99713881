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
    /// The directory that acts as `/` on a lab host (a simulated host on the control node); `None`
    /// on a real host.
    pub(crate) lab_root: Option<String>,
    /// The open session.
    pub(crate) session: Box<dyn Session>,
}

impl ServerSession {
    /// Connects to `host` and locates its node.
    pub(crate) async fn open(
        inventory: &Inventory,
        connector: &InventoryConnector,
        host: &Host,
    ) -> Result<Self, String> {
        let name = host.name.clone();
        let mut session =
            super::session(connector, host).await.map_err(|failure| failure.message)?;
        let facts =
            super::facts(session.as_mut()).await.map_err(|reason| format!("{name}: {reason}"))?;
        let distribution = inventory.distribution;
        let location = NodeLocation::locate(
            &Engine::new(),
            &name,
            Role::Server,
            &host.vars,
            &facts,
            distribution,
        );
        Ok(Self { name, location, lab_root: facts.lab_root, session })
    }

    /// Performs one read.
    pub(crate) async fn read(&mut self, read: Read) -> Result<ReadResult, String> {
        let response =
            self.session.read(vec![read]).await.map_err(|reason| self.format_error(&reason))?.pop();
        response
            .ok_or_else(|| self.unexpected_response())?
            .map_err(|reason| self.format_error(&reason))
    }

    /// Takes one measurement.
    pub(crate) async fn measure(
        &mut self,
        request: MeasureRequest,
    ) -> Result<MeasureResult, String> {
        match self.read(Read::Measure(request)).await? {
            ReadResult::Measured(measured) => Ok(measured),
            _ => Err(self.unexpected_response()),
        }
    }

    /// Applies one change.
    pub(crate) async fn change(&mut self, change: Change) -> Result<(), String> {
        let response = self
            .session
            .change(vec![change])
            .await
            .map_err(|reason| self.format_error(&reason))?
            .pop();
        response
            .ok_or_else(|| self.unexpected_response())?
            .map(drop)
            .map_err(|reason| self.format_error(&reason))
    }

    /// Returns whether the node's service runs, or is being started or restarted.
    pub(crate) async fn is_running(&mut self) -> Result<bool, String> {
        match self.read(Read::Service { name: self.location.layout.service.clone() }).await? {
            ReadResult::Service(service) => Ok(service.active || service.starting),
            _ => Err(self.unexpected_response()),
        }
    }

    /// Returns the error for a reply of the wrong kind.
    pub(crate) fn unexpected_response(&self) -> String {
        self.format_error(&"unexpected reply from the executor")
    }

    fn format_error(&self, reason: &dyn std::fmt::Display) -> String {
        format!("{}: {reason}", self.name)
    }
}
