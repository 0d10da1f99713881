//! The leader's writes, in rounds: what is proposed while one round is under way goes together in the next.
//!
//! Each batch costs every member a write, an fdatasync and two messages, whatever is in it. A proposal that
//! finds nothing under way does not wait.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use openraft::errors::ClientWriteError;
use openraft::raft::WriteResult;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::api::ConsensusError;
use super::shared::Shared;
use super::types::{Proposal, TypeConfig};
use crate::store::types::Outcome;

/// The next round begins after so long, also when the last one is not over: peers may be far away, or gone.
const PATIENCE: Duration = Duration::from_millis(10);

/// Most proposals of one round.
const ROUND_MAX: usize = 4096;

/// The leader's answer to a proposal: index, term, outcome.
pub(crate) type Committed = Result<(u64, u64, Outcome), ConsensusError>;

/// A proposal, and who waits for it.
pub(crate) type Waiting = (Proposal, oneshot::Sender<Committed>);

impl Shared {
    /// Proposes on this member. [`ConsensusError::NotLeader`] means that nothing was done.
    pub(crate) async fn propose_here(&self, bytes: Bytes) -> Committed {
        let (tell, told) = oneshot::channel();
        self.writes.send((Proposal(bytes), tell)).map_err(|_| ConsensusError::Stopped)?;
        told.await.unwrap_or(Err(ConsensusError::Stopped))
    }

    /// Writes what is proposed, as long as the member runs.
    pub(crate) async fn serve_writes(self: Arc<Self>, waiting: mpsc::UnboundedReceiver<Waiting>) {
        in_rounds(waiting, |round| self.write(round)).await;
    }

    /// Who is not answered here learns that the member has stopped.
    async fn write(&self, round: Vec<Waiting>) {
        let (proposals, tells): (Vec<_>, Vec<_>) = round.into_iter().unzip();
        let Ok(mut results) = self.raft.client_write_many(proposals).await else { return };
        for tell in tells {
            let Some(Ok(result)) = results.next().await else { return };
            // Who gave up does not mind.
            let _ = tell.send(committed(result));
        }
    }
}

fn committed(result: WriteResult<TypeConfig>) -> Committed {
    let written = result.map_err(|error| match error {
        ClientWriteError::ForwardToLeader(_) => ConsensusError::NotLeader,
        _ => ConsensusError::LeaderChanged,
    })?;
    let outcome = written.response.ok_or(ConsensusError::LeaderChanged)?;
    Ok((written.log_id.index, written.log_id.leader_id.term, outcome))
}

/// Does `work` on all that is `waiting`, round after round.
async fn in_rounds<T, F: Future<Output = ()>>(
    mut waiting: mpsc::UnboundedReceiver<T>,
    work: impl Fn(Vec<T>) -> F,
) {
    let mut under_way = FuturesUnordered::new();
    loop {
        let mut round = Vec::new();
        tokio::select! {
            count = waiting.recv_many(&mut round, ROUND_MAX) => if count == 0 { return },
            Some(()) = under_way.next() => continue,
        }
        under_way.push(work(round));
        // What is not over by then goes on beside the next round.
        let _ = timeout(PATIENCE, async { while under_way.next().await.is_some() {} }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_comes_meanwhile_goes_together_and_a_round_that_hangs_holds_nobody_up() {
        let (ask, waiting) = mpsc::unbounded_channel();
        let (begun, mut rounds) = mpsc::unbounded_channel();
        tokio::spawn(in_rounds(waiting, move |round: Vec<u8>| {
            begun.send(round).unwrap();
            std::future::pending()
        }));
        ask.send(1).unwrap();
        assert_eq!(rounds.recv().await.unwrap(), [1]);
        ask.send(2).unwrap();
        ask.send(3).unwrap();
        assert_eq!(rounds.recv().await.unwrap(), [2, 3]);
    }
}
