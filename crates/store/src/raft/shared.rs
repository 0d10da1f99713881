//! The state shared by all tasks of a running member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::api::{ConsensusError, RaftStatus};
use super::applied::{AppliedIndex, ApplyStopped};
use super::config::Timing;
use super::contact::LeaderContact;
use super::leases::LeaseKeeper;
use super::log::LogStore;
use super::machine::StateMachine;
use super::net::links::Links;
use super::read::ReadQueue;
use super::rounds::PendingProposal;
use super::snapshot::SnapshotStore;
use super::types::TypeConfig;
use crate::store::state::State;
use crate::store::types::{MemberId, MemberRecord};

/// The maximum number of pending proposals.
const PROPOSALS_MAX: usize = 32 * 1024;

/// The components of one running member. `writes` queues proposals for the next batch, `proposals`
/// counts the pending ones, and `closing` is set once the member is stopping.
pub(crate) struct RaftShared {
    pub(crate) id: MemberId,
    pub(crate) member: MemberRecord,
    pub(crate) timing: Timing,
    pub(crate) raft: openraft::Raft<TypeConfig, StateMachine>,
    pub(crate) log: LogStore,
    pub(crate) state: Arc<State>,
    pub(crate) links: Arc<Links>,
    pub(crate) contact: LeaderContact,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) status: watch::Sender<RaftStatus>,
    pub(crate) applied: AppliedIndex,
    pub(crate) reads: ReadQueue,
    pub(crate) writes: mpsc::UnboundedSender<PendingProposal>,
    pub(crate) leases: Arc<LeaseKeeper>,
    /// Serializes membership changes.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    pub(crate) proposals: AtomicUsize,
    pub(crate) closing: AtomicBool,
}

/// A permit for one pending proposal.
pub(crate) struct ProposalPermit<'a>(&'a AtomicUsize);

impl Drop for ProposalPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RaftShared {
    /// Acquires a permit for a pending proposal.
    pub(crate) fn admit(&self) -> Result<ProposalPermit<'_>, ConsensusError> {
        let permit = ProposalPermit(&self.proposals);
        if self.proposals.fetch_add(1, Ordering::Relaxed) >= PROPOSALS_MAX {
            drop(permit);
            return Err(ConsensusError::TooManyRequests);
        }
        Ok(permit)
    }

    /// Whether the member is stopping.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Waits until this member has applied the entry at `index`.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> Result<(), ConsensusError> {
        match timeout(self.timing.request_timeout(), self.applied.wait_for(index)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(ApplyStopped)) => Err(ConsensusError::Stopped),
            Err(_) => Err(ConsensusError::Timeout),
        }
    }
}
