//! Samples a cluster and the load of its hosts repeatedly, over sessions that stay open.

use std::time::{Duration, Instant};

use futures::future::join_all;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Facts, Vitals};
use k3sup_rs_runner::reach::InventoryConnector;

use super::Overview;
use crate::client::{ClientError, ClientResult, ErrorCause, HostClient};
use crate::{Context, server};

/// The time for which an overview is reused, because it needs sessions of its own.
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(15);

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
    last_overview: Option<(Instant, Overview)>,
}

impl<'a> Monitor<'a> {
    /// Creates a monitor for the hosts of `inventory`. It connects when it takes a sample.
    pub fn new(context: &Context, inventory: &'a Inventory) -> Result<Self, Failure> {
        let hosts =
            inventory.hosts.iter().map(|host| MonitoredHost { host, session: None }).collect();
        Ok(Self { inventory, connector: context.connector(inventory)?, hosts, last_overview: None })
    }

    /// Takes a sample, reconnecting to hosts whose session was lost.
    pub async fn sample(&mut self) -> Sample {
        let Self { inventory, connector, hosts, .. } = self;
        let vitals = join_all(hosts.iter_mut().map(|host| host.vitals(connector))).await;
        let mut cluster: Option<ClusterView> = None;
        for host in hosts.iter_mut().filter(|host| host.host.role() == Some(Role::Server)) {
            if cluster.as_ref().is_some_and(|view| view.leader_id.is_some()) {
                break;
            }
            cluster = host.view(inventory).await.or(cluster);
        }
        let vitals = vitals.into_iter().map(|it| it.map_err(|error| error.cause.to_string()));
        let names = hosts.iter().map(|monitored| monitored.host.name.clone());
        Sample { cluster, hosts: names.zip(vitals).collect() }
    }

    /// Completes the cluster view of `sample`. The additions are renewed every 15 seconds, and when
    /// a member's health changes.
    pub async fn overview(&mut self, sample: &Sample) -> Option<Overview> {
        let view = sample.cluster.clone()?;
        let health =
            |view: &ClusterView| view.members.iter().map(|it| it.healthy).collect::<Vec<_>>();
        if let Some((taken_at, last)) = &self.last_overview
            && taken_at.elapsed() < OVERVIEW_INTERVAL
            && health(&last.view) == health(&view)
        {
            let view = ClusterView { kubernetes: last.view.kubernetes.clone(), ..view };
            return Some(Overview { view, ..last.clone() });
        }
        let errors = sample
            .hosts
            .iter()
            .filter_map(|(host, vitals)| Some((host.clone(), vitals.as_ref().err()?.clone())));
        let errors: Vec<_> = errors.collect();
        let overview =
            Box::pin(Overview::observe(self.inventory, &self.connector, view, &errors)).await;
        self.last_overview = Some((Instant::now(), overview.clone()));
        Some(overview)
    }
}

/// A monitored host, and its session while it is connected.
struct MonitoredHost<'a> {
    host: &'a Host,
    session: Option<(HostClient<'static>, Facts)>,
}

impl MonitoredHost<'_> {
    async fn vitals(&mut self, connector: &InventoryConnector) -> ClientResult<Vitals> {
        let (client, _) = if let Some(session) = &mut self.session {
            session
        } else {
            let mut client = HostClient::connect(connector, self.host).await?;
            let facts = client.facts().await?;
            self.session.insert((client, facts))
        };
        client.vitals().await.inspect_err(|error| self.drop_lost_session(error))
    }

    /// Returns the cluster as this server's node sees it.
    async fn view(&mut self, inventory: &Inventory) -> Option<ClusterView> {
        let (client, facts) = self.session.as_mut()?;
        let read = server::locate(inventory, self.host, facts).cluster_read();
        client.cluster_view(read).await.inspect_err(|error| self.drop_lost_session(error)).ok()?
    }

    fn drop_lost_session(&mut self, error: &ClientError) {
        if matches!(error.cause, ErrorCause::Connection(_)) {
            self.session = None;
        }
    }
}
