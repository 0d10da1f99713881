//! The types shared by the store, Raft and the etcd API: stored data, queries, commands and
//! results.
//!
//! They are plain values, independent of protobuf. Keys and values are [`Bytes`], so a value can
//! pass from the socket to the log, the index and a watcher without being copied.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::auth::AuthError;
pub use super::auth::{AuthChange, Caller};

/// A store revision, incremented by each transaction that changes something. A new store is at
/// revision 1 (etcd `server/storage/mvcc/kvstore.go`).
pub type Revision = i64;

/// A lease ID. 0 means no lease.
pub type LeaseId = i64;

pub use k3sup_rs_core::member::MemberId;

/// A cluster ID. Never 0.
pub type ClusterId = u64;

/// A key with its value, revisions and lease, like etcd's `mvccpb.KeyValue`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; empty on a delete event.
    pub value: Bytes,
    /// The revision of the put that created the key, or recreated it after its last deletion.
    pub create_revision: Revision,
    /// Revision of the last change.
    pub mod_revision: Revision,
    /// The number of puts since `create_revision`, starting at 1.
    pub version: i64,
    /// The attached lease, or 0.
    pub lease: LeaseId,
}

/// A set of keys in etcd's encoding. An empty `end` selects only `key`, `"\0"` selects all keys
/// from `key` on, and any other value selects the half-open interval `[key, end)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key.
    pub key: Bytes,
    /// End as described above.
    pub end: Bytes,
}

/// The field by which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// [`KeyValue::version`].
    Version,
    /// [`KeyValue::create_revision`].
    Create,
    /// [`KeyValue::mod_revision`].
    Mod,
    /// The value's bytes.
    Value,
}

/// The direction in which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    /// Key order if the target is the key, and otherwise ascending. In the latter case, as in etcd,
    /// only the first limit + 1 keys are sorted unless there are filters.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// A range read, like etcd's `RangeRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeQuery {
    /// The keys to read.
    pub range: KeyRange,
    /// The maximum number of keys to return; 0 or less means no limit. Applied after sorting and
    /// filtering.
    pub limit: i64,
    /// The revision to read at; 0 or less means the latest.
    pub revision: Revision,
    /// The sort direction.
    pub order: SortOrder,
    /// The field to sort by.
    pub target: SortTarget,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to return only the count.
    pub count_only: bool,
    /// The lower bound of `mod_revision`, or 0 for no bound.
    pub min_mod_revision: Revision,
    /// The upper bound of `mod_revision`, or 0 for no bound.
    pub max_mod_revision: Revision,
    /// The lower bound of `create_revision`, or 0 for no bound.
    pub min_create_revision: Revision,
    /// The upper bound of `create_revision`, or 0 for no bound.
    pub max_create_revision: Revision,
}

/// The result of a [`RangeQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeResult {
    /// The keys found.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// The number of keys in the range at that revision, regardless of the limit and filters.
    pub count: i64,
    /// The store's current revision at the time of the read, not the requested revision.
    pub revision: Revision,
}

/// Writes one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value; ignored when `ignore_value` is set.
    pub value: Bytes,
    /// The lease to attach, or 0 to detach the key from any lease.
    pub lease: LeaseId,
    /// Whether to return the previous pair.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
}

/// Deletes keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange {
    /// The keys to delete.
    pub range: KeyRange,
    /// Whether to return the deleted pairs.
    pub prev_kv: bool,
}

/// The operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareOp {
    /// `=`
    Equal,
    /// `>`
    Greater,
    /// `<`
    Less,
    /// `!=`
    NotEqual,
}

/// The field that a comparison tests, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// [`KeyValue::version`].
    Version(i64),
    /// [`KeyValue::create_revision`].
    Create(Revision),
    /// [`KeyValue::mod_revision`].
    Mod(Revision),
    /// The value. False on a key that does not exist.
    Value(Bytes),
    /// [`KeyValue::lease`].
    Lease(LeaseId),
}

/// One condition of a transaction; all keys of the range must meet it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to test.
    pub range: KeyRange,
    /// The comparison operator.
    pub op: CompareOp,
    /// The field and value to compare.
    pub target: CompareTarget,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp {
    /// Read.
    Range(RangeQuery),
    /// Write.
    Put(Put),
    /// Delete.
    Delete(DeleteRange),
    /// A nested transaction. Its comparisons are evaluated up front with all others.
    Txn(Txn),
}

/// A transaction: runs `success` if all of `compare` hold, and `failure` otherwise, atomically and
/// in one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// The operations to run if all conditions hold.
    pub success: Vec<TxnOp>,
    /// The operations to run otherwise.
    pub failure: Vec<TxnOp>,
}

/// The type of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// The quota is exhausted, so writes that grow the store are rejected.
    NoSpace,
    /// Members disagree, so all changes to keys and leases are rejected.
    Corrupt,
}

/// The replicated metadata of a member, in addition to Raft's voter and learner sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The member ID.
    pub id: MemberId,
    /// The member name (`<node>-<8 hex>`). Empty until the member has started.
    pub name: String,
    /// The peer URLs, such as `https://ip:2380`.
    pub peer_urls: Vec<String>,
    /// The client URLs, such as `https://ip:2379`. Empty until the member has started.
    pub client_urls: Vec<String>,
}

/// A change to the replicated state. Commands are the only thing that is proposed.
///
/// The proposer decides everything that depends on time or randomness, such as a lease ID or a
/// node's heartbeat time, and includes it in the command. Applying a command is therefore
/// deterministic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Write a key.
    Put(Put),
    /// Delete keys.
    DeleteRange(DeleteRange),
    /// A transaction.
    Txn(Txn),
    /// Discard the history before this revision, which itself remains readable.
    Compact {
        /// The revision.
        revision: Revision,
    },
    /// Create a lease.
    LeaseGrant {
        /// The lease ID, chosen by the proposer. Never 0.
        id: LeaseId,
        /// Time to live in seconds.
        ttl: i64,
    },
    /// Revoke a lease and delete its keys, all in one revision.
    LeaseRevoke {
        /// The lease ID.
        id: LeaseId,
    },
    /// Record the remaining TTL of leases, so that a new leader does not reset them to their full
    /// TTL.
    LeaseCheckpoint {
        /// Pairs of lease and remaining seconds.
        remaining: Vec<(LeaseId, i64)>,
    },
    /// Raise or clear an alarm of a member.
    Alarm {
        /// Raise (true) or clear.
        active: bool,
        /// The member that the alarm concerns.
        member: MemberId,
        /// The type of alarm.
        kind: AlarmKind,
    },
    /// Add or update a member record.
    MemberPut(MemberRecord),
    /// Delete a member record.
    MemberDelete {
        /// The member ID.
        id: MemberId,
    },
    /// Write a system record (nodes, cluster settings, bootstrap data). System records are outside
    /// etcd's key space, have no revision, and are included in snapshots. `None` deletes the
    /// record.
    SystemPut {
        /// For example `nodes/agent1`.
        key: String,
        /// The record, in whatever encoding its owner uses.
        value: Option<Bytes>,
        /// If set, the change is made only if the current record equals this value (`Some(None)`:
        /// only if it does not exist). The result is a [`Reply::SystemPut`].
        expect: Option<Option<Bytes>>,
    },
    /// Change users, roles or permissions.
    Auth(AuthChange),
    /// A command issued by an authenticated client. Cannot be nested.
    As {
        /// The authenticated user.
        caller: Caller,
        /// The command to apply.
        command: Box<Command>,
    },
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpOutcome {
    /// The result of [`TxnOp::Range`].
    Range(RangeResult),
    /// The result of [`TxnOp::Put`].
    Put(PutOutcome),
    /// The result of [`TxnOp::Delete`].
    Delete(DeleteOutcome),
    /// The result of [`TxnOp::Txn`].
    Txn(TxnOutcome),
}

/// The result of a [`Put`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutOutcome {
    /// The store's revision after the put.
    pub revision: Revision,
    /// The previous pair, if it was requested and existed.
    pub prev_kv: Option<KeyValue>,
}

/// The result of a [`DeleteRange`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteOutcome {
    /// The store's revision after the delete. Unchanged if nothing was deleted.
    pub revision: Revision,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted pairs, if requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// The result of a [`Txn`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnOutcome {
    /// The store's revision after the transaction.
    pub revision: Revision,
    /// Whether the comparisons held.
    pub succeeded: bool,
    /// One result for each operation that was run.
    pub responses: Vec<OpOutcome>,
}

/// The result of applying a [`Command`]. Errors are also deterministic and the same on all members.
pub type Outcome = Result<Reply, StoreError>;

/// A successful [`Outcome`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The result of [`Command::Put`].
    Put(PutOutcome),
    /// The result of [`Command::DeleteRange`].
    Delete(DeleteOutcome),
    /// The result of [`Command::Txn`].
    Txn(TxnOutcome),
    /// The result of [`Command::LeaseGrant`].
    LeaseGranted {
        /// The store's revision.
        revision: Revision,
        /// The lease ID.
        id: LeaseId,
        /// The granted time to live in seconds.
        ttl: i64,
    },
    /// The result of [`Command::Alarm`]: the alarms that are now active.
    Alarms(Vec<(MemberId, AlarmKind)>),
    /// The result of [`Command::SystemPut`]: whether the change was made, and the current record.
    SystemPut {
        /// Whether the expectation held.
        made: bool,
        /// The record after the command.
        current: Option<Bytes>,
    },
    /// The result of all other commands.
    Done {
        /// The store's revision after the command.
        revision: Revision,
    },
}

/// A rejection by the store. The RPC layer maps each variant to an etcd error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StoreError {
    /// No key given.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The requested revision has been compacted.
    #[error("required revision has been compacted")]
    Compacted,
    /// The requested revision does not exist yet.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// No such lease.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The lease ID is already in use.
    #[error("lease already exists")]
    LeaseExists,
    /// The TTL is over [`k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX`].
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// The NOSPACE alarm is active.
    #[error("database space exceeded")]
    NoSpace,
    /// The CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// A transaction puts a key twice, or both puts and deletes it.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// No such member.
    #[error("member not found")]
    MemberNotFound,
    /// An authentication or authorization failure.
    #[error(transparent)]
    Auth(AuthError),
}

/// The type of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The key was written.
    Put,
    /// The key was deleted.
    Delete,
}

/// A change of one key, as a watcher sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The pair after the change; on a delete only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The previous pair, if the watcher requested it and it existed and is not compacted.
    pub prev_kv: Option<KeyValue>,
}
