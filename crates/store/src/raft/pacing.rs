//! Runs openraft's timer only while an election may be due.
//!
//! That timer fires five times per heartbeat, and openraft publishes its metrics each time. It has
//! two uses: a leader's heartbeats, which this task triggers instead, and the election timeout,
//! which cannot expire soon after a contact with the leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep_until};

use super::shared::RaftShared;
use crate::timer::aligned_sleep;

/// Runs until openraft stops.
pub(crate) async fn pace(shared: Arc<RaftShared>) {
    let (raft, mut server) = (&shared.raft, shared.raft.server_metrics());
    let heartbeat = Duration::from_millis(shared.timing.heartbeat_ms);
    let election_min = Duration::from_millis(raft.config().election_timeout_min);
    loop {
        let (is_leader, term) = {
            let current = server.borrow_and_update();
            (current.state.is_leader(), current.vote.leader_id.term)
        };
        let earliest_election = shared.contact.latest(term).map(|time| time + election_min);
        let quiet_until = earliest_election.filter(|time| !is_leader && *time > Instant::now());
        raft.runtime_config().tick(!is_leader && quiet_until.is_none());
        if is_leader && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::select! {
            () = quiet_until.map_or_else(|| aligned_sleep(heartbeat), sleep_until) => {}
            changed = server.changed() => if changed.is_err() {
                return;
            },
        }
    }
}
