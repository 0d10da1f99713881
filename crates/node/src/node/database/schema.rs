//! The buckets of etcd's database and their encodings (etcd `server/storage/schema/bucket.go`).

use k3sup_rs_store::rpc::convert;
use k3sup_rs_store::rpc::pb::{authpb, mvccpb};
use k3sup_rs_store::store::mvcc::Version;
use k3sup_rs_store::store::types::{MemberId, Revision};
use serde::Serialize;

/// The key-value pairs, by revision.
pub(super) const KEY: &str = "key";
/// Database-wide metadata.
pub(super) const META: &str = "meta";
/// Leases by ID.
pub(super) const LEASE: &str = "lease";
/// Alarms. Each is encoded entirely in its key.
pub(super) const ALARM: &str = "alarm";
/// The cluster's version.
pub(super) const CLUSTER: &str = "cluster";
/// Members by hex ID.
pub(super) const MEMBERS: &str = "members";
/// Removed members.
pub(super) const MEMBERS_REMOVED: &str = "members_removed";
/// The authentication settings.
pub(super) const AUTH: &str = "auth";
/// Users by name.
pub(super) const USERS: &str = "authUsers";
/// Roles by name.
pub(super) const ROLES: &str = "authRoles";
/// Data specific to k3sup-rs, which etcd ignores; see docs/storage.md.
pub(super) const K3SUP: &str = "k3sup";

/// In [`META`]: the last applied log entry's index and term, 8 bytes each.
pub(super) const INDEX: &str = "consistent_index";
pub(super) const TERM: &str = "term";
/// Raft's membership, JSON.
pub(super) const CONF_STATE: &str = "confState";
/// The compaction revisions, encoded as in [`KEY`].
pub(super) const COMPACT_FINISHED: &str = "finishedCompactRev";
pub(super) const COMPACT_SCHEDULED: &str = "scheduledCompactRev";
/// In [`AUTH`].
pub(super) const AUTH_ENABLED: &str = "authEnabled";
pub(super) const AUTH_REVISION: &str = "authRevision";
/// In [`CLUSTER`].
pub(super) const CLUSTER_VERSION: &str = "clusterVersion";
pub(super) const DOWNGRADE: &str = "downgrade";
/// The values that etcd 3.5 writes for those keys.
pub(super) const CLUSTER_VERSION_WRITTEN: &str = "3.5.0";
pub(super) const NO_DOWNGRADE: &str = r#"{"target-version":"","enabled":false}"#;
/// In [`K3SUP`]: the cluster ID, the file's creation time, and the prefix of system records.
pub(super) const K3SUP_CLUSTER: &str = "cluster";
pub(super) const K3SUP_CREATED: &str = "created";
pub(super) const K3SUP_SYSTEM: &str = "system/";

/// The length of an encoded revision.
const REVISION_BYTES: usize = 17;
/// The suffix that marks the revision of a deletion.
const TOMBSTONE: u8 = b't';

/// Encodes a revision as `main ‖ '_' ‖ sub`, followed by `t` for a deletion (etcd
/// `server/storage/mvcc/revision.go`).
pub(super) fn revision_key(main: Revision, sub: u32, is_tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(REVISION_BYTES + 1);
    key.extend_from_slice(&main.to_be_bytes());
    key.push(b'_');
    key.extend_from_slice(&u64::from(sub).to_be_bytes());
    if is_tombstone {
        key.push(TOMBSTONE);
    }
    key
}

/// Decodes a revision key into the main revision, the sub-revision, and whether it is a deletion.
pub(super) fn parse_revision(key: &[u8]) -> Option<(Revision, u32, bool)> {
    let (main, rest) = key.split_first_chunk::<8>()?;
    let rest = rest.strip_prefix(b"_")?;
    let (sub, rest) = rest.split_first_chunk::<8>()?;
    let is_tombstone = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let main = Revision::from_be_bytes(*main);
    let sub = u32::try_from(u64::from_be_bytes(*sub)).ok()?;
    // Leave headroom for future revisions.
    (0..=Revision::MAX / 2).contains(&main).then_some((main, sub, is_tombstone))
}

/// Returns the value stored under a revision. A deletion stores only the key.
pub(super) fn pair(version: &Version) -> mvccpb::KeyValue {
    if version.is_tombstone() {
        let key = version.key().to_bytes();
        return mvccpb::KeyValue { key, ..mvccpb::KeyValue::default() };
    }
    convert::key_value(version.to_pair())
}

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LeaseRecord {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(super) remaining: i64,
}

/// `authpb.User`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UserRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) password: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<authpb::UserAddOptions>,
}

/// `authpb.Role`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RoleRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) name: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    pub(super) permissions: Vec<authpb::Permission>,
}

/// A member, as etcd writes it in JSON (etcd `server/etcdserver/api/membership/member.go`).
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MemberJson<'a> {
    pub(super) id: MemberId,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    pub(super) client_urls: &'a [String],
}

/// Raft's membership, as etcd writes it in JSON (`raftpb.ConfState`).
#[derive(Debug, Serialize)]
pub(super) struct ConfState<'a> {
    pub(super) voters: &'a [MemberId],
    #[serde(skip_serializing_if = "<[MemberId]>::is_empty")]
    pub(super) learners: &'a [MemberId],
    pub(super) auto_leave: bool,
}
