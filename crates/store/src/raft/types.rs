//! The type configuration for openraft, and aliases for the resulting types.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

use crate::store::types::{MemberId, Outcome};

/// An encoded command (`store::codec`), as stored in the log and sent on the wire.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The member data stored in the Raft membership, so that peers are reachable before any state
/// exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberNode {
    /// The `host:port` of each peer listener, in order of preference.
    pub(crate) addresses: Vec<String>,
    /// The member name, or empty if not yet known.
    pub(crate) name: String,
    /// Whether the leader promotes the member to voter once it has caught up.
    pub(crate) promote: bool,
}

openraft::declare_raft_types!(
    /// The type configuration for openraft. The standard leader ID allows one leader per term, as
    /// etcd's clients expect of `raft_term`.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Option<Outcome>,
        NodeId = MemberId,
        Node = MemberNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, MemberId>,
);

pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Payload = alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<MemberId, MemberNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type LeaderTerm = alias::CommittedLeaderIdOf<TypeConfig>;
