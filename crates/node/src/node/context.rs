//! The state of a running server, shared by its supervisor and its background tasks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_store::raft::api::{Consensus, RaftStatus};
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::MemberRecord;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::disk::StoreDisk;
use super::http::Connector;
use super::identity::NodeMemberIdentity;
use super::keys::ServerKeys;
use super::kubernetes::Kubernetes;
use super::records::{RecordError, SystemRecords, unix_now};
use super::secrets::AuthThrottle;
use super::snapshots::manager::SnapshotManager;

/// The interval at which a server records the heartbeats that it received, and at which an agent
/// sends one.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The time that a readiness check waits for a quorum.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that a load balancer's check waits for a new leader.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// The timeout for a status request to another server.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The silence, in seconds, after which a node is dropped from the heartbeat record.
const FORGET_SECONDS: u64 = 3600;

/// The components of a running server.
pub struct ServerContext {
    /// The member's identity.
    pub identity: NodeMemberIdentity,
    /// The node's name.
    pub node_name: String,
    /// The flags and values that a joining server must share with this one.
    pub critical: Vec<(String, String)>,
    /// The consensus module, through which all changes go.
    pub consensus: Arc<dyn Consensus>,
    /// The applied state.
    pub state: Arc<State>,
    /// The store's on-disk data.
    pub disk: Arc<StoreDisk>,
    /// The node, heartbeat and settings records in the state.
    pub records: SystemRecords,
    /// The CAs, which sign certificates and are given to joining servers, and the server's own
    /// certificates.
    pub keys: Arc<ServerKeys>,
    /// The client for other servers' supervisors.
    pub peers: Connector,
    /// Rate-limits attempts to guess secrets.
    pub guard: AuthThrottle,
    /// The snapshot manager, if this server has one.
    pub snapshots: Option<Arc<SnapshotManager>>,
    /// The Kubernetes components, if this server runs them.
    pub(crate) kubernetes: Option<Arc<Kubernetes>>,
    /// The store's services, once they have started.
    pub(crate) services: std::sync::OnceLock<k3sup_rs_store::rpc::member::Member>,
    last_seen: Mutex<BTreeMap<String, u64>>,
    /// Held from collecting the heartbeats until they are written.
    heartbeat_writer: tokio::sync::Mutex<()>,
}

impl ServerContext {
    /// Assembles a server's context.
    pub fn new(
        identity: NodeMemberIdentity,
        node_name: String,
        consensus: Arc<dyn Consensus>,
        disk: Arc<StoreDisk>,
        keys: Arc<ServerKeys>,
    ) -> Result<Self, k3sup_rs_core::pki::PkiError> {
        let state = Arc::clone(&disk.state);
        let config = keys.client_tls()?;
        Ok(Self {
            records: SystemRecords::new(Arc::clone(&consensus), Arc::clone(&state)),
            peers: Connector::tls(config, PEER_TIMEOUT),
            guard: AuthThrottle::default(),
            critical: Vec::new(),
            snapshots: None,
            kubernetes: None,
            services: std::sync::OnceLock::new(),
            last_seen: Mutex::default(),
            heartbeat_writer: tokio::sync::Mutex::default(),
            identity,
            node_name,
            consensus,
            state,
            disk,
            keys,
        })
    }

    /// Adds the snapshot manager.
    pub fn with_snapshots(self, manager: Arc<SnapshotManager>) -> Self {
        Self { snapshots: Some(manager), ..self }
    }

    /// Records a heartbeat from a node.
    pub fn record_heartbeat(&self, name: &str) {
        self.last_seen.lock().insert(name.to_owned(), unix_now());
    }

    /// Forgets a node that was deleted.
    pub fn forget(&self, name: &str) {
        self.last_seen.lock().remove(name);
    }

    /// Records this server's own heartbeat, and returns all recent heartbeats that it received.
    pub fn collect_heartbeats(&self) -> BTreeMap<String, u64> {
        let now = unix_now();
        let mut last_seen = self.last_seen.lock();
        last_seen.insert(self.node_name.clone(), now);
        // A heartbeat from a clock that was ahead would keep a dead node ready.
        last_seen.retain(|_, time| now.abs_diff(*time) < FORGET_SECONDS);
        last_seen.clone()
    }

    /// Writes the heartbeats that this server received. Each write replaces the whole record, so
    /// they take turns: an older list that arrived last would drop a node that has just registered.
    pub(crate) async fn write_heartbeats(&self) -> Result<(), RecordError> {
        let _turn = self.heartbeat_writer.lock().await;
        self.records.put_heartbeats(&self.node_name, &self.collect_heartbeats()).await
    }

    /// Merges the heartbeats recorded by all servers, including this one before its restart, so
    /// that agents do not appear dead until their next heartbeat.
    pub fn load_heartbeats(&self) {
        let recorded = self.records.heartbeats();
        let mut last_seen = self.last_seen.lock();
        for (name, time) in recorded {
            let latest = last_seen.entry(name).or_insert(time);
            *latest = time.max(*latest);
        }
    }

    /// Returns the name of a member's node: from the node records, or else the member name up to
    /// its last `-`.
    pub fn node_of_member(&self, id: u64, member_name: &str) -> String {
        let hex = format!("{id:x}");
        let usual_name = member_name.rsplit_once('-').map_or(member_name, |(node, _)| node);
        // Decoding all records for each agent's request would be quadratic in the cluster's size.
        if self.records.node(usual_name).is_some_and(|node| node.member_id == hex) {
            return usual_name.to_owned();
        }
        let matching_node =
            self.records.nodes().into_iter().find(|(_, node)| node.member_id == hex);
        matching_node.map_or_else(|| usual_name.to_owned(), |(name, _)| name)
    }

    /// Returns the `host:port` of a member's supervisor, if its node is registered.
    pub(crate) fn supervisor_of(&self, member: &MemberRecord) -> Option<String> {
        let node = self.records.node(&self.node_of_member(member.id, &member.name))?;
        node.supervisor_url.strip_prefix("https://").map(str::to_owned)
    }

    /// Waits for the result of an election that is in progress, for a limited time.
    pub(crate) async fn wait_for_election(&self) {
        let mut status = self.consensus.status();
        let has_ended = status.wait_for(|status| status.leader.is_some() || status.removed);
        timeout(ELECTION_WAIT, has_ended).await.ok();
    }

    /// Checks that this server is ready: it is a voter, has a leader that a quorum acknowledges,
    /// and has caught up. The error gives the reason.
    pub async fn ready(&self) -> Result<(), String> {
        let status = self.consensus.status().borrow().clone();
        check_raft_status(&status)?;
        match timeout(READY_TIMEOUT, self.consensus.read_barrier()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("etcdserver: {error}")),
            Err(_) => Err("no quorum of etcd members responds".to_owned()),
        }
    }
}

/// Checks the member's local Raft status for reasons that it is not ready.
fn check_raft_status(status: &RaftStatus) -> Result<(), String> {
    if status.removed {
        return Err("this server was removed from the cluster".to_owned());
    }
    if status.is_learner() || !status.voters.contains(&status.id) {
        return Err(
            "this server has not yet been promoted from learner to voting member".to_owned()
        );
    }
    if status.leader.is_none() {
        return Err("etcdserver: no leader".to_owned());
    }
    Ok(())
}

/// Canonicalizes a request's source address, so that an IPv4 address is the same on any socket
/// type.
pub(crate) fn canonical(address: IpAddr) -> IpAddr {
    address.to_canonical()
}
