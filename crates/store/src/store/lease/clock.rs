//! Tracks lease expiry. Only the leader runs this clock and proposes revocations, so the clocks of
//! other members are irrelevant (etcd `server/lease/lessor.go`).
//!
//! A lease checkpoint is a replicated record of the remaining TTL, which keeps a new leader from
//! resetting the lease to its full TTL.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use super::super::types::LeaseId;

/// The interval at which the remaining TTL of a long lease is checkpointed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The maximum number of leases in one checkpoint command.
const CHECKPOINT_BATCH: usize = 1000;

/// The delay before a revocation that was not applied is retried.
const REVOKE_RETRY: Duration = Duration::from_secs(3);

/// The maximum number of leases that a new leader lets expire per second. It is three quarters of
/// the revocation rate, so that a backlog of refreshed leases cannot use all of it.
const EXPIRIES_PER_SECOND: usize = 750;

/// The result of a lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed.
    Renewed {
        /// The new time to live in seconds.
        ttl: i64,
        /// Whether the lease has a checkpoint, which a command must clear (0 seconds) so that a new
        /// leader does not expire it early.
        clear_checkpoint: bool,
    },
    /// The lease has expired and is about to be revoked. The response must wait for the revocation
    /// and is then the same as for [`Renewal::NotFound`].
    Expired,
    /// The lease does not exist. The client receives a TTL of 0.
    NotFound,
    /// This member is not the leader.
    NotLeader,
}

/// The timers of one lease.
#[derive(Debug)]
struct LeaseTimer {
    ttl: i64,
    deadline: Instant,
    /// The time of the next expiry check: the deadline, or the retry time if it was already
    /// reported as expired.
    due: Instant,
    next_checkpoint: Option<Instant>,
    is_checkpointed: bool,
}

/// The lease timers of a leader.
#[derive(Debug, Default)]
struct LeaseTimers {
    leases: HashMap<LeaseId, LeaseTimer>,
    due: BTreeSet<(Instant, LeaseId)>,
    checkpoints: BTreeSet<(Instant, LeaseId)>,
}

/// The leader's lease clock. On other members it tracks no leases and returns
/// [`Renewal::NotLeader`].
#[derive(Debug, Default)]
pub struct LeaseClock {
    timers: Option<LeaseTimers>,
}

impl LeaseClock {
    /// Creates a stopped clock, for a member that is not the leader.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts the clock when this member becomes leader, or restarts it after the state was
    /// replaced. `leases` holds the ID, granted TTL and checkpointed TTL (0 if none) of each lease,
    /// in seconds.
    ///
    /// Each lease gets its checkpointed TTL, or else its full TTL, plus `extend` (the election
    /// timeout, during which clients could not renew). If too many leases would expire at once, the
    /// later ones are postponed.
    pub fn promote(
        &mut self,
        leases: impl IntoIterator<Item = (LeaseId, i64, i64)>,
        now: Instant,
        extend: Duration,
    ) {
        let mut by_deadline: Vec<_> = leases
            .into_iter()
            .map(|(id, ttl, checkpointed_ttl)| {
                let seconds = if checkpointed_ttl > 0 { checkpointed_ttl } else { ttl };
                (now + extend + duration_from_secs(seconds), id, ttl, checkpointed_ttl > 0)
            })
            .collect();
        by_deadline.sort_unstable();
        let mut timers = LeaseTimers::default();
        let mut deadlines: Vec<Instant> = Vec::with_capacity(by_deadline.len());
        for (deadline, id, ttl, is_checkpointed) in by_deadline {
            let earlier = deadlines.len().checked_sub(EXPIRIES_PER_SECOND);
            let staggered_deadline = earlier
                .and_then(|index| deadlines.get(index))
                .map_or(deadline, |earlier| deadline.max(*earlier + Duration::from_secs(1)));
            deadlines.push(staggered_deadline);
            timers.insert(id, ttl, staggered_deadline, now, is_checkpointed);
        }
        self.timers = Some(timers);
    }

    /// Stops the clock and discards all timers when leadership is lost.
    pub fn demote(&mut self) {
        self.timers = None;
    }

    /// Returns whether the clock is running.
    pub fn is_leader(&self) -> bool {
        self.timers.is_some()
    }

    /// Records an applied grant.
    pub fn granted(&mut self, id: LeaseId, ttl: i64, now: Instant) {
        if let Some(timers) = &mut self.timers {
            timers.insert(id, ttl, now + duration_from_secs(ttl), now, false);
        }
    }

    /// Records an applied revocation.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(timers) = &mut self.timers {
            timers.remove(id);
        }
    }

    /// Records an applied lease checkpoint. A `remaining` of 0 clears it.
    pub fn checkpointed(&mut self, id: LeaseId, remaining: i64) {
        if let Some(timer) = self.timers.as_mut().and_then(|timers| timers.leases.get_mut(&id)) {
            timer.is_checkpointed = remaining > 0;
        }
    }

    /// Resets a lease to its full TTL.
    pub fn renew(&mut self, id: LeaseId, now: Instant) -> Renewal {
        let Some(timers) = &mut self.timers else { return Renewal::NotLeader };
        let Some(timer) = timers.leases.get(&id) else { return Renewal::NotFound };
        if timer.deadline <= now {
            return Renewal::Expired;
        }
        let (ttl, clear_checkpoint) = (timer.ttl, timer.is_checkpointed);
        timers.insert(id, ttl, now + duration_from_secs(ttl), now, clear_checkpoint);
        Renewal::Renewed { ttl, clear_checkpoint }
    }

    /// Returns the remaining TTL in whole seconds, or 0 if the lease has expired. Returns `None` if
    /// the lease does not exist or this member is not the leader.
    pub fn remaining(&self, id: LeaseId, now: Instant) -> Option<i64> {
        let timer = self.timers.as_ref()?.leases.get(&id)?;
        let time_left = timer.deadline.saturating_duration_since(now);
        Some(i64::try_from(time_left.as_secs()).unwrap_or(i64::MAX))
    }

    /// Sorts leases by expiry time. Does nothing unless this member is the leader.
    pub fn sort_by_end(&self, leases: &mut [LeaseId]) {
        let Some(timers) = &self.timers else { return };
        // A lease that was just granted may not be tracked yet, and sorts last.
        let deadline_of = |id: &LeaseId| timers.leases.get(id).map(|timer| timer.deadline);
        leases.sort_by_key(|id| (deadline_of(id).is_none(), deadline_of(id)));
    }

    /// Returns up to `limit` expired leases to revoke. A lease that is not revoked within a few
    /// seconds is returned again.
    pub fn expired(&mut self, now: Instant, limit: usize) -> Vec<LeaseId> {
        let Some(timers) = &mut self.timers else { return Vec::new() };
        let due: Vec<_> = timers
            .due
            .iter()
            .take_while(|(due, _)| *due <= now)
            .map(|(_, id)| *id)
            .take(limit)
            .collect();
        for id in &due {
            if let Some(timer) = timers.leases.get_mut(id) {
                timers.due.remove(&(timer.due, *id));
                timer.due = now + REVOKE_RETRY;
                timers.due.insert((timer.due, *id));
            }
        }
        due
    }

    /// Returns the earliest time at which [`LeaseClock::expired`] may return a lease.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.timers.as_ref()?.due.first().map(|(due, _)| *due)
    }

    /// Returns the ID and remaining TTL of each long lease that is due for a checkpoint.
    pub fn checkpoints_due(&mut self, now: Instant) -> Vec<(LeaseId, i64)> {
        let Some(timers) = &mut self.timers else { return Vec::new() };
        let mut checkpoints = Vec::new();
        while let Some((checkpoint_at, id)) = timers.checkpoints.first().copied()
            && checkpoint_at <= now
            && checkpoints.len() < CHECKPOINT_BATCH
        {
            timers.checkpoints.remove(&(checkpoint_at, id));
            let Some(timer) = timers.leases.get_mut(&id) else { continue };
            timer.next_checkpoint = None;
            let time_left = timer.deadline.saturating_duration_since(now);
            let seconds = time_left.as_secs() + u64::from(time_left.subsec_nanos() > 0);
            let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
            if seconds > 0 && seconds < timer.ttl {
                checkpoints.push((id, seconds));
            }
            timers.schedule_checkpoint(id, now);
        }
        checkpoints
    }
}

impl LeaseTimers {
    fn insert(
        &mut self,
        id: LeaseId,
        ttl: i64,
        deadline: Instant,
        now: Instant,
        is_checkpointed: bool,
    ) {
        self.remove(id);
        let timer =
            LeaseTimer { ttl, deadline, due: deadline, next_checkpoint: None, is_checkpointed };
        self.leases.insert(id, timer);
        self.due.insert((deadline, id));
        self.schedule_checkpoint(id, now);
    }

    fn remove(&mut self, id: LeaseId) {
        if let Some(timer) = self.leases.remove(&id) {
            self.due.remove(&(timer.due, id));
            if let Some(checkpoint_at) = timer.next_checkpoint {
                self.checkpoints.remove(&(checkpoint_at, id));
            }
        }
    }

    /// Schedules a checkpoint after one interval, if the lease lasts longer than that.
    fn schedule_checkpoint(&mut self, id: LeaseId, now: Instant) {
        let Some(timer) = self.leases.get_mut(&id) else { return };
        if timer.deadline.saturating_duration_since(now) > CHECKPOINT_INTERVAL {
            let checkpoint_at = now + CHECKPOINT_INTERVAL;
            timer.next_checkpoint = Some(checkpoint_at);
            self.checkpoints.insert((checkpoint_at, id));
        }
    }
}

fn duration_from_secs(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a running clock with lease 1 (10 s) and lease 2 (1000 s), started at second 0.
    fn leader() -> (LeaseClock, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |seconds| start + Duration::from_secs(seconds);
        let mut clock = LeaseClock::new();
        clock.promote([(1, 10, 0), (2, 1000, 0)], at(0), Duration::ZERO);
        (clock, at)
    }

    #[test]
    fn a_lease_expires_at_its_end_and_is_offered_again_until_it_is_revoked() {
        let (mut clock, at) = leader();
        assert_eq!(clock.next_expiry(), Some(at(10)));
        assert!(clock.expired(at(9), 500).is_empty());
        assert_eq!(clock.expired(at(10), 500), [1]);
        assert!(clock.expired(at(11), 500).is_empty());
        assert_eq!(clock.expired(at(13), 500), [1]);
        clock.revoked(1);
        assert!(clock.expired(at(20), 500).is_empty());
        assert_eq!(clock.next_expiry(), Some(at(1000)));
    }

    #[test]
    fn expired_respects_the_limit() {
        let (mut clock, at) = leader();
        for id in 10..20 {
            clock.granted(id, 5, at(0));
        }
        assert_eq!(clock.expired(at(5), 4).len(), 4);
        assert_eq!(clock.expired(at(5), 500).len(), 6);
    }

    #[test]
    fn renewal_resets_the_ttl() {
        let (mut clock, at) = leader();
        let renewed = Renewal::Renewed { ttl: 10, clear_checkpoint: false };
        assert_eq!(clock.renew(1, at(9)), renewed);
        assert_eq!(clock.remaining(1, at(10)), Some(9));
        assert!(clock.expired(at(18), 500).is_empty());
        assert_eq!(clock.expired(at(19), 500), [1]);
        assert_eq!(clock.renew(99, at(0)), Renewal::NotFound);
    }

    #[test]
    fn an_expired_lease_is_not_renewed_but_waits_for_its_revocation() {
        let (mut clock, at) = leader();
        assert_eq!(clock.renew(1, at(10)), Renewal::Expired);
        assert_eq!(clock.remaining(1, at(10)), Some(0));
        clock.revoked(1);
        assert_eq!(clock.renew(1, at(10)), Renewal::NotFound);
        assert_eq!(clock.remaining(1, at(10)), None);
    }

    #[test]
    fn leases_are_sorted_by_their_ends_where_they_are_known() {
        let (mut clock, at) = leader();
        clock.granted(3, 100, at(0));
        let sorted = |clock: &LeaseClock| {
            let mut leases = [7, 2, 3, 1];
            clock.sort_by_end(&mut leases);
            leases
        };
        assert_eq!(sorted(&clock), [1, 3, 2, 7]);
        clock.renew(1, at(5));
        clock.renew(3, at(6));
        assert_eq!(sorted(&clock), [1, 3, 2, 7]);
        clock.granted(4, 1, at(6));
        clock.renew(2, at(6));
        assert_eq!(sorted(&clock), [1, 3, 2, 7]);
        clock.demote();
        assert_eq!(sorted(&clock), [7, 2, 3, 1]);
    }

    #[test]
    fn non_leader_neither_expires_nor_renews() {
        let (mut clock, at) = leader();
        clock.demote();
        assert!(!clock.is_leader());
        clock.granted(3, 1, at(0));
        assert!(clock.expired(at(9999), 500).is_empty());
        assert_eq!(clock.renew(2, at(0)), Renewal::NotLeader);
        assert_eq!(clock.remaining(2, at(0)), None);
        assert!(clock.checkpoints_due(at(9999)).is_empty());
    }

    #[test]
    fn new_leader_resets_ttls_and_adds_the_election_timeout() {
        let (mut clock, at) = leader();
        clock.demote();
        clock.promote([(1, 10, 0), (2, 1000, 40)], at(8), Duration::from_secs(2));
        assert_eq!(clock.remaining(1, at(8)), Some(12));
        assert_eq!(clock.remaining(2, at(8)), Some(42));
        assert_eq!(clock.renew(2, at(9)), Renewal::Renewed { ttl: 1000, clear_checkpoint: true });
        clock.checkpointed(2, 0);
        assert_eq!(clock.renew(2, at(9)), Renewal::Renewed { ttl: 1000, clear_checkpoint: false });
    }

    #[test]
    fn a_new_leader_spreads_leases_that_would_all_end_at_once() {
        let start = Instant::now();
        let mut clock = LeaseClock::new();
        clock.promote((1..=3000).map(|id| (id, 10, 0)), start, Duration::ZERO);
        for second in 0..4 {
            let now = start + Duration::from_secs(10 + second);
            assert_eq!(clock.expired(now, usize::MAX).len(), 750);
            for id in clock.timers.as_ref().unwrap().leases.keys().copied().collect::<Vec<_>>() {
                if clock.remaining(id, now) == Some(0) {
                    clock.revoked(id);
                }
            }
        }
        assert_eq!(clock.next_expiry(), None);
    }

    #[test]
    fn long_lease_is_checkpointed_every_five_minutes() {
        let (mut clock, at) = leader();
        assert!(clock.checkpoints_due(at(299)).is_empty());
        assert_eq!(clock.checkpoints_due(at(300)), [(2, 700)]);
        clock.checkpointed(2, 700);
        assert!(clock.checkpoints_due(at(300)).is_empty());
        assert_eq!(clock.checkpoints_due(at(600)), [(2, 400)]);
        // A renewal postpones the next checkpoint.
        clock.renew(2, at(650));
        assert!(clock.checkpoints_due(at(900)).is_empty());
        assert_eq!(clock.checkpoints_due(at(950)), [(2, 700)]);
    }

    #[test]
    fn the_longest_lease_does_not_overflow_the_clock() {
        let (mut clock, at) = leader();
        clock.granted(3, k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX, at(0));
        assert_eq!(clock.remaining(3, at(0)), Some(k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX));
    }
}
