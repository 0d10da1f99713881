//! Samples a cluster and the load of its hosts repeatedly, over sessions that stay open.

use futures::future::join_all;
use k3sup_rs_ansible::inventory::{Host, Inventory};
use k3sup_rs_ansible::template::Engine;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::protocol::{MeasureRequest, MeasureResult, Read, ReadResult, Vitals};
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::address::NodeLocation;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::Session;

use crate::{Context, server};

/// The state of a cluster and its hosts at one moment.
#[derive(Debug)]
pub struct Sample {
    /// The cluster, if a server responded.
    pub cluster: Option<ClusterView>,
    /// The name of each host, and its load or the reason why it is unknown.
    pub hosts: Vec<(String, Result<Vitals, String>)>,
}

/// Takes samples of one cluster.
pub struct Monitor<'a> {
    inventory: &'a Inventory,
    connector: InventoryConnector,
    hosts: Vec<MonitoredHost<'a>>,
}

impl<'a> Monitor<'a> {
    /// Creates a monitor for the hosts of `inventory`. It connects when it takes a sample.
    pub fn new(context: &Context, inventory: &'a Inventory) -> Result<Self, Failure> {
        let hosts =
            inventory.hosts.iter().map(|host| MonitoredHost { host, session: None }).collect();
        Ok(Self { inventory, connector: context.connector(inventory)?, hosts })
    }

    /// Takes a sample, reconnecting to hosts whose session was lost.
    pub async fn sample(&mut self) -> Sample {
        let Self { inventory, connector, hosts } = self;
        let vitals = join_all(hosts.iter_mut().map(|host| host.vitals(inventory, connector))).await;
        let mut cluster: Option<ClusterView> = None;
        for host in hosts.iter_mut().filter(|host| host.host.role() == Some(Role::Server)) {
            if cluster.as_ref().is_some_and(|view| view.leader_id.is_some()) {
                break;
            }
            cluster = host.view().await.or(cluster);
        }
        let names = hosts.iter().map(|monitored| monitored.host.name.clone());
        Sample { cluster, hosts: names.zip(vitals).collect() }
    }
}

/// A monitored host, and its session while it is connected.
struct MonitoredHost<'a> {
    host: &'a Host,
    session: Option<(Box<dyn Session>, NodeLocation)>,
}

impl MonitoredHost<'_> {
    async fn vitals(
        &mut self,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<Vitals, String> {
        if self.session.is_none() {
            self.session = Some(self.connect(inventory, connector).await?);
        }
        match self.read(Read::Measure(MeasureRequest::Vitals)).await? {
            ReadResult::Measured(MeasureResult::Vitals(vitals)) => Ok(vitals),
            _ => Err("unexpected reply to the request for the host's load".to_owned()),
        }
    }

    /// Returns the cluster as this host's node sees it.
    async fn view(&mut self) -> Option<ClusterView> {
        let read = self.session.as_ref()?.1.cluster_read();
        match self.read(read).await {
            Ok(ReadResult::Cluster(view)) => view.map(|view| *view),
            _ => None,
        }
    }

    async fn connect(
        &self,
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<(Box<dyn Session>, NodeLocation), String> {
        let mut session =
            server::session(connector, self.host).await.map_err(|failure| failure.message)?;
        let facts = server::facts(session.as_mut()).await?;
        let role = self.host.role().unwrap_or(Role::Agent);
        let (name, vars) = (&self.host.name, &self.host.vars);
        let location =
            NodeLocation::locate(&Engine::new(), name, role, vars, &facts, inventory.distribution);
        Ok((session, location))
    }

    async fn read(&mut self, read: Read) -> Result<ReadResult, String> {
        let Some((session, _)) = &mut self.session else {
            return Err("not connected to the host".to_owned());
        };
        match session.read(vec![read]).await.map(|mut responses| responses.pop()) {
            Ok(Some(Ok(observed))) => Ok(observed),
            Ok(Some(Err(error))) => Err(error.to_string()),
            Ok(None) => Err("the host does not respond".to_owned()),
            Err(error) => {
                self.session = None;
                Err(error.to_string())
            }
        }
    }
}
