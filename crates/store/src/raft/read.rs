//! Linearizable reads. Concurrent readers share one round with the leader.
//!
//! In the `ReadIndex` protocol, the leader confirms its leadership with a round of heartbeats and
//! returns its commit index; a member that has applied up to that index can read locally. Calls
//! that arrive during a round share the next one, because the result must not be older than the
//! call. A leader that is the only voter skips the round.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::api::ConsensusError;
use super::forward::{ForwardRequest, ForwardResponse};
use super::shared::RaftShared;

/// The delay after a failed round.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

type Waiter = oneshot::Sender<Result<(), ConsensusError>>;

/// The calls that wait for the next round.
#[derive(Default)]
pub(crate) struct ReadQueue {
    waiters: Mutex<Vec<Waiter>>,
    arrived: Notify,
}

impl ReadQueue {
    fn take(&self) -> Vec<Waiter> {
        std::mem::take(&mut *self.waiters.lock())
    }
}

impl RaftShared {
    /// Waits until everything committed before the call is applied locally.
    pub(crate) async fn read_barrier(&self) -> Result<(), ConsensusError> {
        if self.is_closing() {
            return Err(ConsensusError::Stopped);
        }
        if self.is_sole_voting_leader() {
            return Ok(());
        }
        let (waiter, ready) = oneshot::channel();
        self.reads.waiters.lock().push(waiter);
        self.reads.arrived.notify_one();
        match timeout(self.timing.request_timeout(), ready).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ConsensusError::Stopped),
            Err(_) => Err(ConsensusError::Timeout),
        }
    }

    /// Returns whether this member is the leader and the only voter. No other member can then have
    /// replaced it, and once an entry of its term is applied, so is everything it acknowledged,
    /// even before a restart.
    ///
    /// The result is based on the latest metrics from openraft's task. That is safe because a
    /// quorum without this member requires two voter changes, and the task publishes the first
    /// before it makes the second.
    pub(crate) fn is_sole_voting_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let current = metrics.borrow_watched();
        let mut voters = current.membership_config.membership().get_joint_config().iter().flatten();
        let term = current.last_applied.map(|applied| applied.leader_id.term);
        current.running_state.is_ok()
            && current.state.is_leader()
            && term == Some(current.current_term)
            && voters.all(|id| *id == self.id)
    }

    /// Runs read rounds while calls are waiting.
    pub(crate) async fn serve_reads(self: Arc<Self>) {
        let mut batch = Vec::new();
        loop {
            batch.append(&mut self.reads.take());
            batch.retain(|waiter| !waiter.is_closed());
            if batch.is_empty() {
                self.reads.arrived.notified().await;
                continue;
            }
            let result = timeout(self.timing.election(), self.read_round()).await;
            match result.unwrap_or(Err(ConsensusError::Timeout)) {
                Ok(()) => notify_waiters(&mut batch, &Ok(())),
                Err(ConsensusError::Stopped) => {
                    notify_waiters(&mut batch, &Err(ConsensusError::Stopped));
                }
                // The round had no effect, so its waiters share the next round with newer calls.
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn read_round(&self) -> Result<(), ConsensusError> {
        let index = if self.status.borrow().is_leader() {
            self.read_index().await?
        } else {
            match self.call_leader(ForwardRequest::ReadIndex).await? {
                ForwardResponse::Index(index) => index,
                _ => return Err(ConsensusError::ConnectionLost),
            }
        };
        self.wait_until_applied(index).await
    }

    /// Returns the index that a reader must have applied. Runs on the leader.
    pub(crate) async fn read_index(&self) -> Result<u64, ConsensusError> {
        let option =
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(self.timing.election());
        match self.raft.get_read_log_id(option).await {
            Ok((read, _)) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(ConsensusError::NotLeader)
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ConsensusError::Timeout)
            }
            Err(RaftError::Fatal(_)) => Err(ConsensusError::Stopped),
        }
    }
}

fn notify_waiters(batch: &mut Vec<Waiter>, result: &Result<(), ConsensusError>) {
    for waiter in batch.drain(..) {
        let _ = waiter.send(result.clone());
    }
}
