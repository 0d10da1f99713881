//! The consensus interface: proposals, linearizable reads, membership changes and status.
//!
//! The etcd services depend only on [`Consensus`], not on the rest of this module.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::store::types::{ClusterId, Command, LeaseId, MemberId, MemberRecord, Outcome};

/// A command that was committed and applied on this member.
#[derive(Clone, Debug)]
pub struct AppliedCommand {
    /// The log index of the command.
    pub index: u64,
    /// The term in which the command was committed.
    pub term: u64,
    /// The result from the state machine.
    pub outcome: Outcome,
}

/// A failed consensus operation. The RPC layer maps each variant to an etcd error.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
pub enum ConsensusError {
    /// There is no leader.
    #[error("no leader")]
    NoLeader,
    /// The leader changed during the request; a write may or may not have been applied.
    #[error("leader changed")]
    LeaderChanged,
    /// The request timed out; a write may or may not have been applied.
    #[error("request timed out")]
    Timeout,
    /// The connection to the leader was lost while waiting.
    #[error("request timed out, possibly due to connection lost")]
    ConnectionLost,
    /// The operation requires the leader, and this member is not the leader.
    #[error("not leader")]
    NotLeader,
    /// No such member.
    #[error("member not found")]
    MemberNotFound,
    /// The member ID or name is already in use.
    #[error("member ID already exist")]
    MemberExists,
    /// Another member has one of the peer URLs.
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    /// The member is already a voter.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The learner has not caught up with the leader.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// Only one learner is allowed at a time.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// The change would leave too few started members.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The change would leave the cluster without a healthy quorum.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// Leadership cannot be transferred to the given member.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The limit on pending requests is reached.
    #[error("too many requests")]
    TooManyRequests,
    /// The member is stopping.
    #[error("server stopped")]
    Stopped,
}

/// The Raft status of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The ID of this member.
    pub id: MemberId,
    /// The current term.
    pub term: u64,
    /// The leader, if any. Also `None` if, for 1.5 election timeouts, the last leader has been
    /// silent or this member has been leader without a response from a quorum.
    pub leader: Option<MemberId>,
    /// Last log index on this member.
    pub last_log_index: u64,
    /// Last committed index known here.
    pub committed_index: u64,
    /// Last applied index.
    pub applied_index: u64,
    /// The voting members.
    pub voters: Vec<MemberId>,
    /// The non-voting members.
    pub learners: Vec<MemberId>,
    /// The learners that are promoted automatically once they have caught up.
    pub voters_to_be: Vec<MemberId>,
    /// On the leader: the highest log index known to be replicated on each other member.
    pub matched: BTreeMap<MemberId, u64>,
    /// Whether this member was removed from the cluster. Its data is then obsolete, and it must not
    /// be restarted with this ID.
    pub removed: bool,
    /// The cluster that, according to a peer, replaced this member's cluster through a restore or
    /// reset. The member's data is then stale, and it must stop.
    pub superseded: Option<ClusterId>,
    /// The reason why the log is running out of space, if the disk is full or nearly full.
    pub low_space: Option<String>,
    /// The fatal error that stopped this member, such as an I/O error in its log. The member does
    /// not participate in the cluster until it is restarted.
    pub failed: Option<String>,
}

impl RaftStatus {
    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// Returns whether this member is the leader and another voter could take over.
    pub fn can_hand_over(&self) -> bool {
        self.is_leader() && self.voters.len() > 1
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.learners.contains(&self.id)
    }
}

/// The leader's view of a lease.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LeaseView {
    /// The granted TTL in seconds.
    pub granted_ttl: i64,
    /// The remaining TTL in seconds, or -1 if the lease does not exist.
    pub ttl: i64,
    /// The keys attached to the lease, sorted.
    pub keys: Vec<bytes::Bytes>,
}

/// The consensus interface for the upper layers, one instance per member. Requests that need the
/// leader are forwarded to it, with two exceptions: `transfer_leader` fails on any other member,
/// and `lease_sort` has no effect there.
pub trait Consensus: Send + Sync + 'static {
    /// Replicates `command` and waits until it is applied **on this member**, so that a read here
    /// sees it. Times out after etcd's 5 s + 2 × election time-out.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedCommand, ConsensusError>>;

    /// Waits until this member has applied everything committed before the call (`ReadIndex`),
    /// after which a local read is linearizable. Concurrent calls share one round.
    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Renews a lease on the leader. Returns the new TTL in seconds, or 0 if the lease does not
    /// exist.
    fn lease_renew(&self, id: LeaseId) -> BoxFuture<'_, Result<i64, ConsensusError>>;

    /// Queries the leader for the remaining TTL of a lease. If `keys` is set, the result also lists
    /// the attached keys.
    fn lease_view(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> BoxFuture<'_, Result<LeaseView, ConsensusError>>;

    /// Sorts leases by expiry time. Only the leader knows these times; other members leave the
    /// order unchanged.
    fn lease_sort(&self, leases: &mut [LeaseId]);

    /// Adds a member as a learner and stores its record. `voter` requests automatic promotion once
    /// it has caught up. Returns without waiting for the member to start.
    fn member_add(
        &self,
        member: MemberRecord,
        voter: bool,
    ) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Makes a learner that is in sync (at least 90 % of the leader's log) a voter.
    fn member_promote(&self, id: MemberId) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Removes a member. A leader transfers leadership before it is removed.
    fn member_remove(&self, id: MemberId) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Changes a member's peer URLs.
    fn member_update(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Moves leadership to `to`, or to the most advanced voter. Only on the leader.
    fn transfer_leader(&self, to: Option<MemberId>) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Returns a receiver for this member's live status.
    fn status(&self) -> watch::Receiver<RaftStatus>;

    /// Writes a snapshot file now and lets the log be purged up to it; waits until it is on disk.
    fn snapshot_now(&self) -> BoxFuture<'_, Result<(), ConsensusError>>;

    /// Transfers leadership before shutdown, if this member is the leader. Only one attempt is
    /// made: a second call returns immediately.
    fn resign(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Signals that all members are stopping, so that this member skips the leader transfer.
    fn all_stop(&self) {}

    /// [Resigns](Self::resign), then stops. Afterwards no request is accepted, and every
    /// acknowledged write is on disk.
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}
