//! Automatic compaction: `--auto-compaction-mode` and `-retention` (etcd
//! `server/etcdserver/api/v3compactor`). Only the leader compacts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_store::raft::api::Consensus;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command, Revision};
use tokio::time::Instant;

use super::config::Retention;

/// The check interval in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_mins(5);

/// The cap on the period from which the sampling interval is derived. The revision is sampled ten
/// times per capped period.
const PERIOD_INTERVAL_MAX: Duration = Duration::from_hours(1);

/// The revisions sampled during the last period, from which the compaction target is chosen.
#[derive(Debug, Default)]
struct RevisionHistory(VecDeque<(Instant, Revision)>);

impl RevisionHistory {
    /// Records the current revision, and returns the newest one that is at least `period` old.
    fn record(&mut self, now: Instant, revision: Revision, period: Duration) -> Option<Revision> {
        self.0.push_back((now, revision));
        let mut target = None;
        while let Some((recorded_at, revision)) = self.0.front()
            && now.duration_since(*recorded_at) >= period
        {
            target = Some(*revision);
            self.0.pop_front();
        }
        target
    }
}

/// Returns the interval between checks.
fn check_interval(retention: Retention) -> Duration {
    match retention {
        Retention::Revisions(_) => REVISION_INTERVAL,
        Retention::Period(period) => (period.min(PERIOD_INTERVAL_MAX)) / 10,
    }
}

/// Compacts periodically until the future is dropped.
pub(crate) async fn run_auto_compaction(
    retention: Retention,
    state: Arc<State>,
    consensus: Arc<dyn Consensus>,
) {
    let mut history = RevisionHistory::default();
    let mut last_compacted = 0;
    loop {
        tokio::time::sleep(check_interval(retention)).await;
        let revision = state.revision();
        let target = match retention {
            Retention::Revisions(retained_count) => Some(revision - retained_count),
            Retention::Period(period) => history.record(Instant::now(), revision, period),
        };
        let is_leader = consensus.status().borrow().is_leader();
        let Some(target) = target.filter(|target| *target > last_compacted && is_leader) else {
            continue;
        };
        match consensus.propose(Command::Compact { revision: target }).await {
            Ok(_) => {
                last_compacted = target;
                tracing::info!(revision = target, "completed auto compaction");
            }
            Err(error) => tracing::warn!(%error, revision = target, "failed auto compaction"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_older_than_the_period_is_compacted_once() {
        let mut history = RevisionHistory::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let period = Duration::from_secs(10);
        assert_eq!(history.record(at(0), 5, period), None);
        assert_eq!(history.record(at(6), 7, period), None);
        assert_eq!(history.record(at(12), 9, period), Some(5));
        assert_eq!(history.record(at(13), 9, period), None);
        assert_eq!(history.record(at(30), 11, period), Some(9));
    }
}
