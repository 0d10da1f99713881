//! Lease expiry, which runs only on the leader. Grants and revocations come from the state machine,
//! and a revocation is proposed for each expired lease.
//!
//! A revocation is proposed in the term in which the clock was started, so that a leader that lost
//! and regained leadership does not expire a lease based on its old clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use openraft::LinearizerOption;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::api::{ConsensusError, LeaseView};
use super::shared::RaftShared;
use crate::store::codec;
use crate::store::lease::{LeaseClock, Renewal};
use crate::store::types::{Command, LeaseId};

/// The interval between expiry checks (etcd `server/lease/lessor.go`, `revokeExpiredLeases`).
const TICK: Duration = Duration::from_millis(500);
/// The maximum number of leases revoked per tick (`leaseRevokeRate` of 1000 per second).
const REVOKES_MAX: usize = 500;
/// The maximum number of concurrent revocations (`maxPendingRevokes`).
const CONCURRENT_REVOKES_MAX: usize = 16;

/// The lease clock, which tracks when each lease expires, and the term in which it was started.
#[derive(Default)]
pub(crate) struct LeaseKeeper(Mutex<(LeaseClock, u64)>);

/// The effect of an applied command on leases.
pub(crate) enum LeaseChange {
    Granted(LeaseId, i64),
    Revoked(LeaseId),
    Checkpointed(Vec<(LeaseId, i64)>),
}

impl LeaseChange {
    pub(crate) fn from_command(command: &Command) -> Option<Self> {
        match command {
            Command::LeaseGrant { id, ttl } => Some(Self::Granted(*id, *ttl)),
            Command::LeaseRevoke { id } => Some(Self::Revoked(*id)),
            Command::LeaseCheckpoint { remaining } => Some(Self::Checkpointed(remaining.clone())),
            Command::As { command, .. } => Self::from_command(command),
            _ => None,
        }
    }
}

impl LeaseKeeper {
    /// Updates the clock with applied lease changes.
    pub(crate) fn apply_changes(&self, changes: impl Iterator<Item = (usize, LeaseChange)>) {
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return;
        }
        let clock = &mut self.0.lock().0;
        for (_, change) in changes {
            match change {
                LeaseChange::Granted(id, ttl) => clock.granted(id, ttl, Instant::now()),
                LeaseChange::Revoked(id) => clock.revoked(id),
                LeaseChange::Checkpointed(remaining) => {
                    for (id, seconds) in remaining {
                        clock.checkpointed(id, seconds);
                    }
                }
            }
        }
    }

    fn is_started(&self, term: u64) -> bool {
        let started = self.0.lock();
        started.0.is_leader() && started.1 == term
    }
}

impl RaftShared {
    /// Runs the clock while this member leads.
    pub(crate) async fn run_lease_clock(self: Arc<Self>) {
        let mut tick = crate::timer::aligned_interval(TICK);
        let mut status = self.status.subscribe();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                changed = status.wait_for(|current| current.is_leader() != self.leases.is_running()) => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
            let (is_leader, term) = {
                let current = self.status.borrow();
                (current.is_leader() && !self.is_closing(), current.term)
            };
            if !is_leader {
                self.leases.0.lock().0.demote();
            } else if self.leases.is_started(term) {
                self.revoke_expired_leases(term).await;
            } else if self.start_clock(term).await.is_err() {
                tokio::time::sleep(TICK / 10).await;
            }
        }
    }

    /// Starts the clock once all entries committed by earlier leaders are applied.
    async fn start_clock(&self, term: u64) -> Result<(), ConsensusError> {
        let index = self.read_index().await?;
        self.wait_until_applied(index).await?;
        // Hold the lock while reading the leases, so that a concurrently applied grant is not
        // missed.
        let mut clock = self.leases.0.lock();
        let leases = self.state.lease_times();
        clock.0.promote(leases, Instant::now(), self.timing.election());
        clock.1 = term;
        Ok(())
    }

    async fn revoke_expired_leases(&self, term: u64) {
        let (expired, checkpoints) = {
            let mut clock = self.leases.0.lock();
            let now = Instant::now();
            (clock.0.expired(now, REVOKES_MAX), clock.0.checkpoints_due(now))
        };
        let mut commands: Vec<_> =
            expired.into_iter().map(|id| Command::LeaseRevoke { id }).collect();
        if !checkpoints.is_empty() {
            commands.push(Command::LeaseCheckpoint { remaining: checkpoints });
        }
        let proposals = futures::stream::iter(commands).for_each_concurrent(
            CONCURRENT_REVOKES_MAX,
            async |command| {
                let proposal = self.propose_in_term(codec::encode(&command), term);
                let is_revoke = matches!(command, Command::LeaseRevoke { .. });
                match timeout(self.timing.request_timeout(), proposal).await {
                    Ok(Ok(())) if is_revoke => self.state.count_expiry(),
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => tracing::debug!(%error, "lease revocation postponed"),
                    Err(_) => tracing::debug!("lease revocation postponed: no quorum"),
                }
            },
        );
        proposals.await;
    }

    /// Fails unless a quorum recently confirmed this member as leader. A leader that was replaced
    /// while suspended must not serve lease requests. `LinearizerOption::new(None, true)` accepts a
    /// confirmation within openraft's leader lease, and otherwise sends heartbeats immediately.
    async fn ensure_leader(&self) -> Result<(), ConsensusError> {
        if self.is_sole_voting_leader() {
            return Ok(());
        }
        let option = LinearizerOption::new(None, true).with_wait_timeout(self.timing.election());
        match self.raft.get_read_log_id(option).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ConsensusError::NotLeader),
        }
    }

    /// Renews a lease on the leader.
    pub(crate) async fn lease_renew_here(&self, id: LeaseId) -> Result<i64, ConsensusError> {
        self.ensure_leader().await?;
        let mut applied = self.applied.subscribe();
        loop {
            applied.borrow_and_update();
            let renewed = self.leases.0.lock().0.renew(id, Instant::now());
            match renewed {
                Renewal::Renewed { ttl, clear_checkpoint } => {
                    if clear_checkpoint {
                        let remaining = vec![(id, 0)];
                        self.propose(&Command::LeaseCheckpoint { remaining }).await?;
                    }
                    self.state.count_renewal();
                    return Ok(ttl);
                }
                Renewal::NotFound => return Ok(0),
                Renewal::NotLeader => return Err(ConsensusError::NotLeader),
                // The lease is about to be revoked, and the response must wait for that.
                Renewal::Expired => {
                    if applied.changed().await.is_err() {
                        return Err(ConsensusError::Stopped);
                    }
                }
            }
        }
    }

    /// Returns the remaining TTL of a lease (-1 if it does not exist), and its attached keys if
    /// `keys` is set. Runs on the leader.
    pub(crate) async fn lease_view_here(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<LeaseView, ConsensusError> {
        self.ensure_leader().await?;
        let remaining_ttl = {
            let clock = self.leases.0.lock();
            if !clock.0.is_leader() {
                return Err(ConsensusError::NotLeader);
            }
            clock.0.remaining(id, Instant::now())
        };
        let (Some(ttl), Some(lease)) = (remaining_ttl, self.state.lease(id)) else {
            return Ok(LeaseView { granted_ttl: 0, ttl: -1, keys: Vec::new() });
        };
        let keys = if keys { lease.keys() } else { Vec::new() };
        Ok(LeaseView { granted_ttl: lease.ttl, ttl, keys })
    }
}

impl LeaseKeeper {
    /// Sorts leases by expiry time, if this member is the leader.
    pub(crate) fn sort(&self, leases: &mut [LeaseId]) {
        self.0.lock().0.sort_by_end(leases);
    }

    fn is_running(&self) -> bool {
        self.0.lock().0.is_leader()
    }
}
