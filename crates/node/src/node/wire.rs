//! The JSON messages between nodes: join, registration and heartbeats.
//!
//! Unlike [`Secret`] itself, the secrets here are serialized with their real values. These messages
//! are sent only over TLS to a server whose CA was verified, and are never printed.

use std::collections::BTreeMap;

use k3sup_rs_core::pki::KeyPairPem;
use k3sup_rs_core::pki::tree::Authorities;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::identity::{hex_number, hex_numbers};

/// Version of these messages; a server refuses any other.
pub const PROTOCOL: u32 = 1;

/// Longest node name and version in a message, in bytes.
pub const TEXT_BYTES_MAX: usize = 253;

/// A secret that is serialized with its real value.
#[derive(Clone, Debug)]
pub struct WireSecret(pub Secret);

impl Serialize for WireSecret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.expose())
    }
}

impl<'de> Deserialize<'de> for WireSecret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Secret::deserialize(deserializer).map(Self)
    }
}

/// The information that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// The version of the node's binary.
    pub version: String,
    /// The node's address in the cluster.
    pub internal_ip: String,
    /// `/etc/os-release`'s pretty name.
    pub os_image: String,
    /// Kernel release.
    pub kernel: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Taints as `key=value:effect`.
    pub taints: Vec<String>,
}

/// A server's request to become a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// [`PROTOCOL`].
    pub protocol: u32,
    /// The node.
    pub about: NodeInfo,
    /// The secret that proves ownership of the node name.
    pub password: WireSecret,
    /// The random member ID that the server chose, which stays the same across retries.
    #[serde(with = "hex_number")]
    pub member_id: u64,
    /// The member name that the server chose.
    pub member_name: String,
    /// The server's peer URLs.
    pub peer_urls: Vec<String>,
    /// The server's client URLs.
    pub client_urls: Vec<String>,
    /// The URL of the server's supervisor.
    pub supervisor_url: String,
    /// The flags and values that must be equal on all servers.
    pub critical: Vec<(String, String)>,
    /// The agent token that the server was configured with.
    pub agent_token: Option<WireSecret>,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinResponse {
    /// The cluster ID.
    #[serde(with = "hex_number")]
    pub cluster_id: u64,
    /// The CAs.
    pub authorities: WireAuthorities,
    /// The names of the current members, for logging.
    pub members: Vec<String>,
    /// The clusters that this one superseded.
    #[serde(default, with = "hex_numbers")]
    pub supersedes: Vec<u64>,
}

/// The CAs with their keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireAuthorities {
    server: WireKeyPair,
    client: WireKeyPair,
    peer: WireKeyPair,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WireKeyPair {
    certificate: String,
    key: WireSecret,
}

impl From<&Authorities> for WireAuthorities {
    fn from(authorities: &Authorities) -> Self {
        let pair = |pair: &KeyPairPem| WireKeyPair {
            certificate: pair.certificate.clone(),
            key: WireSecret(pair.key.clone()),
        };
        Self {
            server: pair(authorities.server.pair()),
            client: pair(authorities.client.pair()),
            peer: pair(authorities.peer.pair()),
        }
    }
}

impl TryFrom<WireAuthorities> for Authorities {
    type Error = k3sup_rs_core::pki::PkiError;

    fn try_from(wire: WireAuthorities) -> Result<Self, Self::Error> {
        let authority = |pair: WireKeyPair| {
            k3sup_rs_core::pki::Authority::from_pem(KeyPairPem {
                certificate: pair.certificate,
                key: pair.key.0,
            })
        };
        Ok(Self {
            server: authority(wire.server)?,
            client: authority(wire.client)?,
            peer: authority(wire.peer)?,
        })
    }
}

/// An agent's registration request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RegisterRequest {
    /// [`PROTOCOL`].
    pub protocol: u32,
    /// The node.
    pub about: NodeInfo,
    /// The secret that proves ownership of the node name.
    pub password: WireSecret,
    /// The PEM public key for which the agent's certificate is issued.
    pub public_key: String,
}

/// The response to a [`RegisterRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RegisterResponse {
    /// The agent's certificate.
    pub certificate: String,
    /// The CAs for verifying servers; empty from older servers.
    #[serde(default)]
    pub ca: String,
    /// The current servers.
    pub servers: SupervisorList,
}

/// The current servers. This is also the response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupervisorList {
    /// Supervisors, `host:port`.
    pub supervisors: Vec<String>,
    /// A fingerprint of the trusted server CAs and of the CA that signs agent certificates. If it
    /// differs from the one at registration, the agent must register again. Empty from older
    /// servers.
    #[serde(default)]
    pub trust: String,
}

/// A member's status, as reported to other servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatusReport {
    /// The member ID.
    #[serde(with = "hex_number")]
    pub member_id: u64,
    /// Last applied index.
    pub applied_index: u64,
    /// The size of the member's store in bytes.
    pub db_bytes: u64,
    /// The member's snapshot status; absent from older versions.
    #[serde(default)]
    pub snapshots: Option<ServerSnapshotStatus>,
    /// The version of the member's binary.
    pub version: String,
}

/// The query of a status request.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct StatusQuery {
    /// Whether to list the nodes, which is the default.
    pub(crate) nodes: Option<bool>,
}

impl StatusQuery {
    /// Returns the path and query of the request.
    pub(crate) fn path(self) -> &'static str {
        if self.nodes == Some(false) { "/v1-k3sup/status?nodes=false" } else { "/v1-k3sup/status" }
    }
}
