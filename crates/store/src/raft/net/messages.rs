//! The bodies of the Raft messages between members, in version 1 of the peer protocol.
//!
//! Members of two releases exchange them during an upgrade, so they must not follow openraft's own
//! types. They embed only votes, log IDs and memberships, whose encoding is fixed by the stored
//! formats. postcard encodes fields and variants by their order.

use openraft::raft;
use serde::{Deserialize, Serialize};

use super::super::types::{LogId, SnapshotMeta, TypeConfig, Vote};
use crate::store::types::MemberId;

/// The part of an append request before its entries.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppendHead {
    pub(crate) vote: Vote,
    pub(crate) prev: Option<LogId>,
    pub(crate) commit: Option<LogId>,
    pub(crate) first: u64,
    pub(crate) count: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// The follower has all entries of the request.
    Success,
    /// It has those up to this one.
    PartialSuccess(Option<LogId>),
    /// It lacks the entry before them.
    Conflict,
    HigherVote(Vote),
}

/// A request for a vote or a pre-vote.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether the leader has asked the candidate to take over, which ends the leader's lease.
    pub(crate) is_transfer: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    is_granted: bool,
    last_log_id: Option<LogId>,
}

/// The leader's announcement that the member `to` is to take over.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from: Vote,
    to: MemberId,
    last_log_id: Option<LogId>,
}

pub(crate) type TransferResponse = Result<(), TransferRefusal>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

/// The header that starts a snapshot transfer.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SnapshotHead {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) length: u64,
}

/// Returns the ID of the last entry that a follower has once it has accepted all of `request`.
pub(crate) fn last_log_id(request: &raft::AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

impl AppendResponse {
    /// `last` is the [`last_log_id`] of the request.
    pub(crate) fn new(result: &raft::AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match *result {
            Ok(matched) if matched == last => Self::Success,
            Ok(matched) => Self::PartialSuccess(matched),
            Err(raft::AppendError::Conflict { .. }) => Self::Conflict,
            Err(raft::AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Returns `None` for a conflict before the first entry of the log, which cannot happen.
    pub(crate) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<raft::AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(matched) => Ok(matched),
            Self::Conflict => Err(raft::AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(raft::AppendError::HigherVote(vote)),
        })
    }
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: raft::VoteRequest<TypeConfig>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteRequest {
    /// `own` is the vote of the receiver. The message does not name the leader that hands over, but
    /// its successor campaigns in the next term, and a term has one leader.
    pub(crate) fn received_by(self, own: Vote) -> raft::VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        let is_successor = own.leader_id.term.checked_add(1) == Some(vote.leader_id.term);
        let leadership_transfer_from = (is_transfer && is_successor).then_some(own);
        raft::VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<raft::VoteResponse<TypeConfig>> for VoteResponse {
    fn from(response: raft::VoteResponse<TypeConfig>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = response;
        Self { vote, is_granted: vote_granted, last_log_id }
    }
}

impl From<VoteResponse> for raft::VoteResponse<TypeConfig> {
    fn from(VoteResponse { vote, is_granted, last_log_id }: VoteResponse) -> Self {
        Self { vote, vote_granted: is_granted, last_log_id }
    }
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        let last_log_id = request.last_log_id().copied();
        Self { from: *request.from_leader(), to: *request.to_node_id(), last_log_id }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(TransferRequest { from, to, last_log_id }: TransferRequest) -> Self {
        Self::new(from, to, last_log_id)
    }
}

impl From<raft::TransferLeaderError<TypeConfig>> for TransferRefusal {
    fn from(error: raft::TransferLeaderError<TypeConfig>) -> Self {
        use raft::TransferLeaderError::{LogNotFlushed, VoteChanged};
        match error {
            VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

impl From<TransferRefusal> for raft::TransferLeaderError<TypeConfig> {
    fn from(refusal: TransferRefusal) -> Self {
        use TransferRefusal::{LogNotFlushed, VoteChanged};
        match refusal {
            VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Debug;

    use serde::de::DeserializeOwned;

    use super::*;
    use crate::raft::types::{LeaderTerm, MemberNode, Membership, StoredMembership};

    /// Each line has a name, and the bytes that the release d91cf300 sends.
    const RELEASED: &str = include_str!("fixtures/messages-1.txt");

    #[track_caller]
    fn assert_encoding<T: Debug + PartialEq + Serialize + DeserializeOwned>(name: &str, value: &T) {
        let line = RELEASED.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let bytes = hex::decode(line.unwrap()).unwrap();
        assert_eq!(postcard::to_vec(value).unwrap(), bytes);
        assert_eq!(&postcard::from_bytes_exact::<T>(&bytes).unwrap(), value);
    }

    #[test]
    fn a_transfer_ends_only_the_lease_of_the_leader_before() {
        let own = Vote::new_committed(7, 0x5678);
        let ended = |term, is_transfer| {
            let request =
                VoteRequest { vote: Vote::new(term, 0x1234), last_log_id: None, is_transfer };
            request.received_by(own).leadership_transfer_from
        };
        assert_eq!(ended(8, true), Some(own));
        assert_eq!([ended(8, false), ended(7, true), ended(9, true)], [None; 3]);
    }

    #[test]
    fn messages_have_the_bytes_of_the_release() {
        let (candidate, leader) = (Vote::new(8, 0x1234), Vote::new_committed(7, 0x5678));
        let last_log_id = Some(LogId::new(LeaderTerm::new(7), 300));

        for (name, is_transfer) in [("vote", false), ("vote-after-transfer", true)] {
            assert_encoding(name, &VoteRequest { vote: candidate, last_log_id, is_transfer });
        }
        let granted = VoteResponse { vote: candidate, is_granted: true, last_log_id };
        assert_encoding("vote-granted", &granted);

        let (prev, commit) = (last_log_id, last_log_id);
        assert_encoding(
            "append-head",
            &AppendHead { vote: leader, prev, commit, first: 301, count: 2 },
        );
        assert_encoding("appended", &AppendResponse::Success);
        assert_encoding("appended-in-part", &AppendResponse::PartialSuccess(last_log_id));
        assert_encoding("conflict", &AppendResponse::Conflict);
        assert_encoding("higher-vote", &AppendResponse::HigherVote(candidate));

        assert_encoding("transfer", &TransferRequest { from: leader, to: 0x1234, last_log_id });
        assert_encoding::<TransferResponse>("transferred", &Ok(()));
        let changed = TransferRefusal::VoteChanged { expected: leader, actual: candidate };
        assert_encoding::<TransferResponse>("transfer-vote-changed", &Err(changed));
        let behind = TransferRefusal::LogNotFlushed { expected: last_log_id, actual: None };
        assert_encoding::<TransferResponse>("transfer-not-flushed", &Err(behind));

        let node =
            MemberNode { addresses: vec!["s1:2380".into()], name: "s1".into(), promote: true };
        let (voters, nodes) = (vec![BTreeSet::from([0x5678])], BTreeMap::from([(0x5678, node)]));
        let last_membership =
            StoredMembership::new(last_log_id, Membership::new(voters, nodes).unwrap());
        let meta = SnapshotMeta { last_log_id, last_membership };
        assert_encoding("snapshot-head", &SnapshotHead { vote: leader, meta, length: 1000 });
    }
}
