//! The workload of the failover drill (`verify`) for the built-in node: marker keys, written and
//! read through the etcd API.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::CLIENT_PORT;
use k3sup_rs_distribution::settings::{configured_server_address, server_url};
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_store::rpc::client::{Client, TlsFiles, connect};
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, StatusRequest,
};
use k3sup_rs_template::Engine;
use tokio::time::timeout;

use super::Builtin;
use crate::distribution::tunnels::Tunnels;
use crate::distribution::verify::{Comparison, StoreClient, StoreError, Verify, Workload};
use crate::verify::{DrillState, Endpoints, MemberHashes};
use crate::{bundle, cluster_state};

/// The prefix of all marker keys.
const PREFIX: &str = "k3sup-verify/";

/// The end of the prefix range: the prefix with its last byte incremented.
const PREFIX_END: &str = "k3sup-verify0";

/// The timeout of one write attempt, after which the next member is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between leader queries.
const LEADER_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of each request in the final verification.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of keys in one response.
const PAGE_SIZE: i64 = 5000;

#[async_trait(?Send)]
impl Verify for Builtin {
    async fn open_workload(
        &self,
        inventory: &Inventory,
        view: &ClusterView,
        connector: &InventoryConnector,
    ) -> Result<Box<dyn Workload>, Failure> {
        let by_node: BTreeMap<&str, &[String]> = view
            .members
            .iter()
            .map(|member| (node_of(&member.name), member.client_urls.as_slice()))
            .collect();
        let engine = Engine::new();
        let member_urls = |host: &Host| match by_node.get(host.name.as_str()) {
            Some(urls) if !urls.is_empty() => urls.to_vec(),
            _ => {
                vec![server_url(
                    &configured_server_address(&engine, &host.name, &host.vars),
                    CLIENT_PORT,
                )]
            }
        };
        bundle::refresh(inventory, connector).await?;
        let tls = TlsFiles::in_bundle(&cluster_state::directory(&inventory.cluster_name)?);
        let endpoints = Endpoints::new(inventory, CLIENT_PORT, member_urls);
        let tunnels = Tunnels::open(connector, &endpoints).await?;
        Ok(Box::new(EtcdWorkload { tls, endpoints, tunnels }))
    }
}

struct EtcdWorkload {
    tls: TlsFiles,
    endpoints: Endpoints,
    tunnels: Tunnels,
}

impl EtcdWorkload {
    fn client(&self, urls: &[String]) -> Result<EtcdClient, Failure> {
        let urls: Vec<String> = urls.iter().map(|url| self.tunnels.local_url(url)).collect();
        EtcdClient::new(&urls, &self.tls)
    }
}

#[async_trait(?Send)]
impl Workload for EtcdWorkload {
    fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    fn connect(&self, urls: &[String]) -> Result<Box<dyn StoreClient>, Failure> {
        Ok(Box::new(self.client(urls)?))
    }

    fn replicas(&self, view: &ClusterView) -> Vec<(String, Vec<String>)> {
        view.members
            .iter()
            .map(|member| (member.name.clone(), member.client_urls.clone()))
            .collect()
    }

    fn leftovers(&self) -> String {
        format!("the marker keys `{PREFIX}`")
    }

    async fn watch_leader(
        &self,
        _inventory: &Inventory,
        _connector: &InventoryConnector,
        state: DrillState,
    ) -> Result<BoxFuture<'static, ()>, Failure> {
        let servers = self.endpoints.servers.iter();
        let members = servers.map(|(_, urls)| self.client(urls));
        Ok(Box::pin(watch_leader(members.collect::<Result<_, _>>()?, state)))
    }

    async fn compare_members(
        &self,
        _inventory: &Inventory,
        _connector: &InventoryConnector,
        view: &ClusterView,
    ) -> Result<Comparison, Failure> {
        let mut members = MemberHashes::default();
        for (name, urls) in self.replicas(view) {
            let client = self.client(&urls)?;
            let (revision, hash) = match client.0.hash_at(members.revision).await {
                Some(Ok(revision_and_hash)) => revision_and_hash,
                Some(Err(status)) => return Err(StoreError::Etcd(status).on(&name)),
                None => return Err(StoreError::Timeout.on(&name)),
            };
            members.revision = revision;
            members.hashes.push((name, hash));
        }
        Ok(Comparison::Done(members))
    }
}

/// A client of one member or load balancer.
struct EtcdClient(Box<Client>);

impl EtcdClient {
    fn new(endpoints: &[String], tls: &TlsFiles) -> Result<Self, Failure> {
        let client = connect(endpoints, Some(tls));
        client.map(|client| Self(Box::new(client))).map_err(|error| {
            Failure::new(ExitCode::Error, error.to_string()).hint(
                "the client bundle is missing or unusable: `k3sup-rs up` stores it on the \
                     control node",
            )
        })
    }
}

#[async_trait]
impl StoreClient for EtcdClient {
    fn write_interval(&self) -> Duration {
        Duration::from_millis(10)
    }

    async fn put(&self, key: &str) -> bool {
        let mut kv = self.0.kv.clone();
        let (name, value) = (format!("{PREFIX}{key}").into(), key.to_owned().into());
        let request = PutRequest { key: name, value, ..PutRequest::default() };
        matches!(timeout(ATTEMPT_TIMEOUT, kv.put(request)).await, Ok(Ok(_)))
    }

    async fn all(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let mut markers = BTreeMap::new();
        let mut start_key: Vec<u8> = PREFIX.into();
        loop {
            let request = RangeRequest {
                key: start_key.clone().into(),
                range_end: PREFIX_END.into(),
                limit: PAGE_SIZE,
                ..RangeRequest::default()
            };
            let mut kv = self.0.kv.clone();
            let response = call_with_timeout(kv.range(request)).await?;
            for pair in &response.kvs {
                let name = String::from_utf8_lossy(&pair.key);
                let value = String::from_utf8_lossy(&pair.value).into_owned();
                markers.insert(name.trim_start_matches(PREFIX).to_owned(), value);
            }
            let Some(last) = response.kvs.last().filter(|_| response.more) else {
                return Ok(markers);
            };
            start_key = last.key.to_vec();
            start_key.push(0);
        }
    }

    async fn clear(&self) -> Result<(), StoreError> {
        let mut kv = self.0.kv.clone();
        let request = DeleteRangeRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            ..DeleteRangeRequest::default()
        };
        call_with_timeout(kv.delete_range(request)).await.map(drop)
    }
}

/// Records each leader change that any member reports.
async fn watch_leader(members: Vec<EtcdClient>, state: DrillState) {
    while !state.is_over() {
        for member in &members {
            let mut maintenance = member.0.maintenance.clone();
            let response = timeout(LEADER_INTERVAL, maintenance.status(StatusRequest {})).await;
            let Ok(Ok(status_response)) = response else { continue };
            let status = status_response.into_inner();
            if status.leader != 0 {
                state.record_leader(status.raft_term, format!("{:x}", status.leader));
            }
        }
        tokio::time::sleep(LEADER_INTERVAL).await;
    }
}

async fn call_with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, StoreError> {
    match timeout(VERIFY_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(StoreError::Etcd(status)),
        Err(_) => Err(StoreError::Timeout),
    }
}
