//! Keeps the pods of a node in their Services while its restart takes longer than Kubernetes waits.
//!
//! Pods outlive a restart of their node. Kubernetes would still take them out of all Services 40 or 50
//! seconds after the kubelet's last heartbeat, which is long before a start that hangs has timed out.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use k3sup_rs_protocol::{ApiAction, ApiQuery, Change, KubernetesApi, Read, ReadResult};
use k3sup_rs_runner::Connector;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_ssh::RemoteError;

use super::api;
use super::node::{Kind, Node};
use crate::Run;

/// The time between two looks at the Leases, and before the first.
const INTERVAL: Duration = Duration::from_secs(5);

/// Renews the Leases of restarting nodes through a server that keeps running.
pub(super) struct Heartbeats<'c> {
    connector: &'c dyn Connector,
    server: FleetHost,
    user: Option<String>,
    api: KubernetesApi,
    nodes: Vec<String>,
}

impl<'c> Heartbeats<'c> {
    /// Returns `None` if none of `nodes` restarts with its pods, or no other server has the API.
    pub(super) fn of(run: &Run<'c>, nodes: &[Node]) -> Option<Self> {
        let keeps_pods = |node: &&Node| {
            node.interrupts()
                && !matches!(node.kind, Kind::Reboot | Kind::Repair | Kind::Rollback)
                && run.cluster.has_kubelet(&node.name)
        };
        let names = nodes.iter().filter(keeps_pods).map(|it| run.cluster.node_name(&it.name));
        let names: Vec<String> = names.map(str::to_owned).collect();
        if names.is_empty() || run.context.options.check {
            return None;
        }
        let mut servers = api::servers(run).into_iter();
        let (index, api) = servers.find(|(index, _)| nodes.iter().all(|it| it.index != *index))?;
        let host = run.hosts.get(index)?;
        let (server, user) = (host.fleet.clone(), host.writing_user());
        Some(Self { connector: run.context.connector, server, user, api, nodes: names })
    }

    /// Sends the `heartbeats`, if there are any, until `disruption` has ended.
    pub(super) async fn accompany<T>(
        heartbeats: Option<Self>,
        disruption: LocalBoxFuture<'_, T>,
    ) -> T {
        let Some(heartbeats) = heartbeats else { return disruption.await };
        tokio::select! {
            biased;
            result = disruption => result,
            never = Box::pin(heartbeats.send()) => match never {},
        }
    }

    /// A failure only leaves the nodes to Kubernetes for that moment.
    async fn send(&self) -> Infallible {
        loop {
            tokio::time::sleep(INTERVAL).await;
            drop(self.send_in_one_session().await);
        }
    }

    async fn send_in_one_session(&self) -> Result<(), RemoteError> {
        let mut session = self.connector.connect(&self.server, self.user.as_deref()).await?;
        loop {
            let query = ApiQuery::ServingSilentNodes(self.nodes.clone());
            let read = Read::Kubernetes { api: self.api.clone(), query };
            if let Some(Ok(ReadResult::Names(Some(nodes)))) = session.read(vec![read]).await?.pop()
                && !nodes.is_empty()
            {
                let action = ApiAction::RenewLeases(nodes);
                session.change(vec![Change::Kubernetes { api: self.api.clone(), action }]).await?;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
