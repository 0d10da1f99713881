//! Batches the leader's writes into rounds: proposals that arrive during one round are submitted
//! together in the next.
//!
//! Regardless of its size, each batch costs every member a write, an fdatasync and two messages. If
//! no round is in progress, a proposal is submitted immediately.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use openraft::errors::ClientWriteError;
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::api::ConsensusError;
use super::shared::RaftShared;
use super::types::{Proposal, TypeConfig};
use crate::store::types::Outcome;

/// The next round starts after this long even if the previous one is unfinished, because peers may
/// be distant or unreachable.
const ROUND_WAIT_MAX: Duration = Duration::from_millis(10);

/// The maximum number of proposals per round.
const ROUND_MAX: usize = 4096;

/// The leader's response to a proposal: index, term and outcome.
pub(crate) type ProposalResult = Result<(u64, u64, Outcome), ConsensusError>;

/// A proposal and the channel for its result.
pub(crate) type PendingProposal = (Proposal, oneshot::Sender<ProposalResult>);

impl RaftShared {
    /// Proposes on this member. [`ConsensusError::NotLeader`] means that the proposal had no
    /// effect.
    pub(crate) async fn propose_here(&self, bytes: Bytes) -> ProposalResult {
        let (sender, receiver) = oneshot::channel();
        self.writes.send((Proposal(bytes), sender)).map_err(|_| ConsensusError::Stopped)?;
        receiver.await.unwrap_or(Err(ConsensusError::Stopped))
    }

    /// Submits queued proposals for the lifetime of the member.
    pub(crate) async fn serve_writes(
        self: Arc<Self>,
        queue: mpsc::UnboundedReceiver<PendingProposal>,
    ) {
        run_in_rounds(queue, |round| self.write(round)).await;
    }

    /// Submits one round. A proposer whose channel is dropped here gets a "server stopped" error.
    async fn write(&self, round: Vec<PendingProposal>) {
        let (proposals, senders): (Vec<_>, Vec<_>) = round.into_iter().unzip();
        let Ok(mut results) = self.raft.client_write_many(proposals, WriteOption::default()).await
        else {
            return;
        };
        for sender in senders {
            let Some(Ok(result)) = results.next().await else { return };
            // The proposer may have been cancelled.
            let _ = sender.send(proposal_result(result));
        }
    }
}

fn proposal_result(result: WriteResult<TypeConfig>) -> ProposalResult {
    let written = result.map_err(|error| match error {
        ClientWriteError::ForwardToLeader(_) => ConsensusError::NotLeader,
        _ => ConsensusError::LeaderChanged,
    })?;
    let outcome = written.response.ok_or(ConsensusError::LeaderChanged)?;
    Ok((written.log_id.index, written.log_id.leader_id.term, outcome))
}

/// Runs `submit` on successive batches of the items in `queue`.
async fn run_in_rounds<T, F: Future<Output = ()>>(
    mut queue: mpsc::UnboundedReceiver<T>,
    submit: impl Fn(Vec<T>) -> F,
) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut round = Vec::new();
        tokio::select! {
            count = queue.recv_many(&mut round, ROUND_MAX) => if count == 0 { return },
            Some(()) = in_flight.next() => continue,
        }
        in_flight.push(submit(round));
        // Unfinished rounds continue concurrently with the next one.
        let _ = timeout(ROUND_WAIT_MAX, async { while in_flight.next().await.is_some() {} }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proposals_are_batched_and_a_hung_round_does_not_block() {
        let (sender, queue) = mpsc::unbounded_channel();
        let (started, mut rounds) = mpsc::unbounded_channel();
        tokio::spawn(run_in_rounds(queue, move |round: Vec<u8>| {
            started.send(round).unwrap();
            std::future::pending()
        }));
        sender.send(1).unwrap();
        assert_eq!(rounds.recv().await.unwrap(), [1]);
        sender.send(2).unwrap();
        sender.send(3).unwrap();
        assert_eq!(rounds.recv().await.unwrap(), [2, 3]);
    }
}
