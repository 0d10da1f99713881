//! The node's system records in the replicated state: the registered nodes, their last heartbeats,
//! and the cluster's initial settings.
//!
//! The records are outside etcd's key space. Each server writes one heartbeat record for itself and
//! all its agents, so more agents do not cause more writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use k3sup_rs_core::pki::TokenError;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::view::NodeView;
use k3sup_rs_store::raft::api::{Consensus, ConsensusError};
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command, Reply, StoreError};
use serde::{Deserialize, Serialize};

use super::config::ServerConfig;
use super::join::token_password;
use super::secrets;

/// The time for which a node counts as ready after its last heartbeat, in seconds: Kubernetes'
/// `node-monitor-grace-period` of 40 s.
pub const GRACE_SECONDS: u64 = 40;

/// The roles of a server, as `kubectl get nodes` shows them.
pub const SERVER_ROLES: [&str; 2] = ["control-plane", "etcd"];

/// The system record with [`ClusterSettingsRecord`].
pub(crate) const SETTINGS: &str = "cluster/settings";
const NODES: &str = "nodes/";
const REMOVED: &str = "removed-nodes/";
const HEARTBEATS: &str = "heartbeats/";

/// The cluster-wide settings, first written when the cluster is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettingsRecord {
    /// Hash of the secret that admits servers and agents.
    pub server_secret: String,
    /// Hash of the agent-only secret, if there is a separate one.
    pub agent_secret: Option<String>,
    /// The flags that all servers had to share at creation. Earlier releases check joining servers
    /// against them.
    pub critical: Vec<(String, String)>,
    /// The keys of Kubernetes, encrypted with the secret. They are in this record so that both change
    /// together. A release that lacks the field cannot replace a record that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes_keys: Option<String>,
}

impl ClusterSettingsRecord {
    /// Returns the settings of a new cluster whose first server has this configuration and secret.
    pub(crate) fn for_new_cluster(
        config: &ServerConfig,
        secret: &Secret,
    ) -> Result<Self, TokenError> {
        let agent = config.agent_token.as_ref().map(|token| secrets::hash(&token_password(token)));
        Ok(Self {
            server_secret: secrets::hash(secret)?,
            agent_secret: agent.transpose()?,
            critical: config.critical(),
            kubernetes_keys: None,
        })
    }
}

/// A registered node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The member ID in hex; empty on an agent.
    pub member_id: String,
    /// The supervisor's URL; empty on an agent.
    pub supervisor_url: String,
    /// Hash of the secret that proves the node's name.
    pub password: String,
    /// The version of the node's binary.
    pub version: String,
    /// The node's address in the cluster.
    pub internal_ip: String,
    /// The time of the first registration, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// `/etc/os-release`'s pretty name.
    pub os_image: String,
    /// Kernel release.
    pub kernel: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Taints as `key=value:effect`.
    pub taints: Vec<String>,
}

impl NodeRecord {
    /// Returns whether the node is a server.
    pub fn is_server(&self) -> bool {
        !self.member_id.is_empty()
    }
}

/// An error from writing a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The proposal failed.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The store rejected the write.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The record was changed concurrently.
    #[error("the record was changed concurrently by another request")]
    Changed,
    /// The record cannot be encoded.
    #[error("cannot encode a record: {0}")]
    Encode(String),
}

/// The precondition for writing a record.
enum WritePrecondition {
    Always,
    /// The record must not exist.
    Absent,
    /// The record must still have this value.
    Equal(Bytes),
}

/// Reads and writes the records.
#[derive(Clone)]
pub struct SystemRecords {
    consensus: Arc<dyn Consensus>,
    state: Arc<State>,
}

impl SystemRecords {
    /// Creates an accessor that reads from `state` and writes through `consensus`.
    pub fn new(consensus: Arc<dyn Consensus>, state: Arc<State>) -> Self {
        Self { consensus, state }
    }

    /// Returns the cluster settings, or `None` until the first server has written them.
    pub fn settings(&self) -> Option<ClusterSettingsRecord> {
        decode(&self.state.system(SETTINGS)?)
    }

    /// Writes the settings unless they already exist.
    pub async fn init_settings(&self, settings: &ClusterSettingsRecord) -> Result<(), RecordError> {
        match self.write(SETTINGS.to_owned(), Some(settings), WritePrecondition::Absent).await {
            Err(RecordError::Changed) => Ok(()),
            other => other,
        }
    }

    /// Replaces the settings if they still equal `expected`.
    pub async fn replace_settings(
        &self,
        settings: &ClusterSettingsRecord,
        expected: &ClusterSettingsRecord,
    ) -> Result<(), RecordError> {
        self.write(SETTINGS.to_owned(), Some(settings), WritePrecondition::Equal(encode(expected)?))
            .await
    }

    /// Returns the node with this name.
    pub fn node(&self, name: &str) -> Option<NodeRecord> {
        decode(&self.state.system(&format!("{NODES}{name}"))?)
    }

    /// Returns all nodes by name.
    pub fn nodes(&self) -> BTreeMap<String, NodeRecord> {
        let entries = self.state.system_prefix(NODES);
        let decode_entry = |(key, value): (String, Bytes)| {
            Some((key.strip_prefix(NODES)?.to_owned(), decode(&value)?))
        };
        entries.into_iter().filter_map(decode_entry).collect()
    }

    /// Writes a node if its record still equals `expected`.
    pub async fn put_node(
        &self,
        name: &str,
        node: &NodeRecord,
        expected: Option<&NodeRecord>,
    ) -> Result<(), RecordError> {
        let precondition = expected
            .map(encode)
            .transpose()?
            .map_or(WritePrecondition::Absent, WritePrecondition::Equal);
        self.write(format!("{NODES}{name}"), Some(node), precondition).await
    }

    /// Deletes a node. A missing node is not an error.
    pub async fn delete_node(&self, name: &str) -> Result<(), RecordError> {
        self.write::<NodeRecord>(format!("{NODES}{name}"), None, WritePrecondition::Always).await
    }

    /// Returns the names under which no new node may register.
    pub(crate) fn removed_nodes(&self) -> Vec<String> {
        let entries = self.state.system_prefix(REMOVED).into_iter();
        entries.filter_map(|(key, _)| key.strip_prefix(REMOVED).map(str::to_owned)).collect()
    }

    /// Returns whether the node has been removed. The mark is written first, and takes effect once
    /// the node's record is deleted, so an interrupted removal locks out no working node.
    pub(crate) fn is_removed(&self, name: &str) -> bool {
        self.state.system(&format!("{REMOVED}{name}")).is_some() && self.node(name).is_none()
    }

    /// Adds a name to [`Self::removed_nodes`], or takes it out.
    pub(crate) async fn set_removed(
        &self,
        name: &str,
        is_removed: bool,
    ) -> Result<(), RecordError> {
        let time = is_removed.then(unix_now);
        self.write(format!("{REMOVED}{name}"), time.as_ref(), WritePrecondition::Always).await
    }

    /// Returns each node's latest heartbeat at any server, in seconds since the Unix epoch.
    pub fn heartbeats(&self) -> BTreeMap<String, u64> {
        let mut latest = BTreeMap::new();
        for (_, value) in self.state.system_prefix(HEARTBEATS) {
            for (name, time) in decode::<BTreeMap<String, u64>>(&value).unwrap_or_default() {
                let newest = latest.entry(name).or_insert(0);
                *newest = time.max(*newest);
            }
        }
        latest
    }

    /// Writes the heartbeats that `server` received.
    pub async fn put_heartbeats(
        &self,
        server: &str,
        last_seen: &BTreeMap<String, u64>,
    ) -> Result<(), RecordError> {
        self.write(format!("{HEARTBEATS}{server}"), Some(last_seen), WritePrecondition::Always)
            .await
    }

    /// Deletes the heartbeat record of a deleted server.
    pub async fn delete_heartbeats(&self, server: &str) -> Result<(), RecordError> {
        self.write::<NodeRecord>(format!("{HEARTBEATS}{server}"), None, WritePrecondition::Always)
            .await
    }

    /// Returns the nodes for display, with their readiness at `now_unix_s`.
    pub fn views(&self, now_unix_s: u64) -> Vec<NodeView> {
        let last_seen = self.heartbeats();
        let view = |(name, node): (String, NodeRecord)| {
            let heartbeat = last_seen.get(&name).copied().unwrap_or(0);
            let is_server = node.is_server();
            NodeView {
                roles: if is_server {
                    SERVER_ROLES.map(str::to_owned).to_vec()
                } else {
                    Vec::new()
                },
                ready: heartbeat > 0 && now_unix_s.saturating_sub(heartbeat) <= GRACE_SECONDS,
                version: node.version,
                internal_ip: node.internal_ip,
                created_unix_s: node.created_unix_s,
                heartbeat_unix_s: heartbeat,
                os_image: node.os_image,
                kernel: node.kernel,
                labels: node.labels,
                taints: node.taints,
                name,
            }
        };
        self.nodes().into_iter().map(view).collect()
    }

    /// Returns the `host:port` of each server's supervisor.
    pub fn supervisors(&self) -> Vec<String> {
        let address =
            |node: NodeRecord| node.supervisor_url.strip_prefix("https://").map(str::to_owned);
        self.nodes().into_values().filter_map(address).collect()
    }

    async fn write<T: Serialize>(
        &self,
        key: String,
        value: Option<&T>,
        precondition: WritePrecondition,
    ) -> Result<(), RecordError> {
        let value = value.map(encode).transpose()?;
        let expect = match precondition {
            WritePrecondition::Always => None,
            WritePrecondition::Absent => Some(None),
            WritePrecondition::Equal(expected) => Some(Some(expected)),
        };
        let applied = self.consensus.propose(Command::SystemPut { key, value, expect }).await?;
        match applied.outcome? {
            Reply::SystemPut { made: false, .. } => Err(RecordError::Changed),
            _ => Ok(()),
        }
    }
}

/// Returns the seconds since the Unix epoch.
pub fn unix_now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn encode<T: Serialize>(value: &T) -> Result<Bytes, RecordError> {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(|error| RecordError::Encode(error.to_string()))
}

/// Decodes a record. An unreadable one was written by a newer version and counts as absent.
fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}
