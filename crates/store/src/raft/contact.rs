//! Tracks leader liveness: when a follower last heard from the leader, or when a quorum last
//! responded to the leader.
//!
//! openraft reports a leader until another one is elected. In etcd, a follower forgets a silent
//! leader and a leader without a quorum steps down (`CheckQuorum`), both after one to two election
//! timeouts. Clients and health checks depend on that behaviour.

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};

/// The term and time of a contact with a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LastContact {
    term: u64,
    at: Instant,
}

/// Records the last contact with the newest leader.
pub(crate) struct LeaderContact {
    last: Mutex<Option<LastContact>>,
    timeout: Duration,
    resumed: Notify,
}

impl LeaderContact {
    /// Creates a tracker that considers a leader lost after `timeout` without contact.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { last: Mutex::new(None), timeout, resumed: Notify::new() }
    }

    /// Records that the leader of `term` was alive at the given time.
    pub(crate) fn record(&self, term: u64, at: Instant) {
        let contact = LastContact { term, at };
        let previous = {
            let mut last = self.last.lock();
            if *last >= Some(contact) {
                return;
            }
            last.replace(contact)
        };
        if previous.is_none_or(|previous| previous.term < term || self.is_expired(previous)) {
            self.resumed.notify_one();
        }
    }

    /// Records that this member is the leader in `term`. Its election counts as contact with a
    /// quorum.
    pub(crate) fn record_election(&self, term: u64) {
        if self.last.lock().is_none_or(|last| last.term < term) {
            self.record(term, Instant::now());
        }
    }

    /// Returns whether there was recent contact with the leader of `term` or of a later term.
    pub(crate) fn is_fresh(&self, term: u64) -> bool {
        self.last.lock().is_some_and(|last| last.term >= term && !self.is_expired(last))
    }

    /// Returns the time of the last contact with the leader of `term`.
    pub(crate) fn latest(&self, term: u64) -> Option<Instant> {
        self.last.lock().filter(|last| last.term == term).map(|last| last.at)
    }

    fn is_expired(&self, contact: LastContact) -> bool {
        contact.at.elapsed() >= self.timeout
    }

    /// Waits until the current contact expires, unless it already has, or until contact with a
    /// leader resumes.
    pub(crate) async fn wait_for_change(&self) {
        let last = *self.last.lock();
        let expiry = async {
            match last {
                Some(last) if !self.is_expired(last) => {
                    tokio::time::sleep_until(last.at + self.timeout).await;
                }
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            () = expiry => {}
            () = self.resumed.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3600);

    fn long_ago() -> Instant {
        Instant::now() - 2 * TIMEOUT
    }

    #[test]
    fn a_leader_is_gone_when_it_was_silent_for_too_long() {
        let contact = LeaderContact::new(TIMEOUT);
        assert!(!contact.is_fresh(0));
        contact.record(3, long_ago());
        assert!(!contact.is_fresh(3));
        contact.record_election(3);
        assert!(!contact.is_fresh(3), "leadership in this term is not new");
        contact.record(3, Instant::now());
        assert!(contact.is_fresh(3) && contact.is_fresh(2) && !contact.is_fresh(4));
        contact.record(3, long_ago());
        assert!(contact.is_fresh(3), "an older contact does not replace a newer one");
    }

    #[test]
    fn contact_with_an_earlier_leader_is_ignored() {
        let contact = LeaderContact::new(TIMEOUT);
        contact.record(4, long_ago());
        contact.record(3, Instant::now());
        assert!(!contact.is_fresh(3) && !contact.is_fresh(4));
        contact.record_election(5);
        assert!(contact.is_fresh(4) && contact.is_fresh(5));
    }

    #[tokio::test]
    async fn loss_and_return_of_contact_are_signalled() {
        // Long enough for a slow machine to start waiting: an expiry in the past is not signalled.
        let contact = LeaderContact::new(Duration::from_secs(2));
        contact.record(1, Instant::now());
        contact.wait_for_change().await;
        contact.wait_for_change().await;
        assert!(!contact.is_fresh(1));
        contact.record(1, Instant::now());
        contact.wait_for_change().await;
        contact.wait_for_change().await;
        assert!(!contact.is_fresh(1));
    }
}
