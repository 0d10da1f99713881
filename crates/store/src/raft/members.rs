//! Membership changes on the leader. The rules are etcd's (`server/etcdserver/server.go`,
//! `AddMember`, `PromoteMember`, `RemoveMember`), with one difference: a new voter joins as a
//! learner first, so adding a dead member cannot break the quorum.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k3sup_rs_core::quorum::quorum;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use tokio::time::{Instant, sleep};

use super::api::{ConsensusError, RaftStatus};
use super::config::peer_addresses;
use super::net::link::answers_at;
use super::net::wire::Lane;
use super::shared::RaftShared;
use super::status::{refresh_status, wait_for_membership};
use super::types::MemberNode;
use crate::store::types::{Command, MemberId, MemberRecord};

/// The delay before a change is retried while another one is in progress.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A learner is in sync when it has this percentage of the leader's log (etcd's `readyPercent`).
const READY_PERCENT: u64 = 90;

/// Returns whether the reachable voters still form a quorum if one more voter is added and never
/// starts. A single-member cluster can always grow (etcd `server/etcdserver/util.go`,
/// `isConnectedToQuorumAfterAddingNewMemberSince`).
fn has_quorum_with_one_more(reachable: usize, voters: usize) -> bool {
    voters == 1 || reachable > voters.div_ceil(2)
}

type MembershipChange = ChangeMembers<MemberId, MemberNode>;

impl RaftShared {
    /// Adds a learner, and marks it for promotion if `voter` is set.
    pub(crate) async fn member_add_here(
        &self,
        member: MemberRecord,
        voter: bool,
    ) -> Result<(), ConsensusError> {
        let _changing = self.membership_lock.lock().await;
        let status = refresh_status(self);
        self.check_new_member(&status, &member)?;
        if !status.learners.is_empty() {
            return Err(ConsensusError::TooManyLearners);
        }
        if voter {
            self.check_can_add(&status)?;
        }
        let addresses = peer_addresses(&member.peer_urls).map_err(|error| {
            tracing::warn!(%error, "cannot add a member");
            ConsensusError::PeerUrlExists
        })?;
        self.finish_change().await?;
        let node = MemberNode { addresses, name: member.name.clone(), promote: voter };
        tracing::info!(id = member.id, name = member.name, voter, "adding a member");
        self.commit_membership_change(
            MembershipChange::AddNodes(BTreeMap::from([(member.id, node)])),
            true,
        )
        .await?;
        self.propose(&Command::MemberPut(member)).await?;
        Ok(())
    }

    fn check_new_member(
        &self,
        status: &RaftStatus,
        member: &MemberRecord,
    ) -> Result<(), ConsensusError> {
        let id_in_use = status.voters.contains(&member.id) || status.learners.contains(&member.id);
        if member.id == 0 || id_in_use || self.links.context.is_removed(member.id) {
            return Err(ConsensusError::MemberExists);
        }
        for other in self.state.members() {
            if other.id == member.id || (!member.name.is_empty() && other.name == member.name) {
                return Err(ConsensusError::MemberExists);
            }
            if other.peer_urls.iter().any(|url| member.peer_urls.contains(url)) {
                return Err(ConsensusError::PeerUrlExists);
            }
        }
        Ok(())
    }

    /// Checks that the reachable voters still form a quorum with one more voter (etcd's strict
    /// reconfig check).
    fn check_can_add(&self, status: &RaftStatus) -> Result<(), ConsensusError> {
        if has_quorum_with_one_more(self.reachable_voters(status).len(), status.voters.len()) {
            Ok(())
        } else {
            Err(ConsensusError::Unhealthy)
        }
    }

    /// Returns the reachable voters: the leader and those that responded recently.
    fn reachable_voters(&self, status: &RaftStatus) -> BTreeSet<MemberId> {
        let window = self.timing.election();
        let metrics = self.raft.metrics().borrow_watched().clone();
        let responded_recently = |id: &MemberId| {
            let acked = metrics.heartbeat.as_ref().and_then(|all| all.get(id)).copied().flatten();
            acked.is_some_and(|acked| acked.elapsed() < window)
        };
        status
            .voters
            .iter()
            .copied()
            .filter(|id| *id == self.id || responded_recently(id))
            .collect()
    }

    /// Returns whether a member responded to the leader recently.
    pub(crate) fn is_reachable(&self, id: MemberId) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let acked = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)).copied().flatten();
        acked.is_some_and(|acked| acked.elapsed() < self.timing.election())
    }

    /// Makes a learner that is in sync a voter.
    pub(crate) async fn member_promote_here(&self, id: MemberId) -> Result<(), ConsensusError> {
        let _changing = self.membership_lock.lock().await;
        let status = refresh_status(self);
        if status.voters.contains(&id) {
            return Err(ConsensusError::NotLearner);
        }
        if !status.learners.contains(&id) {
            return Err(ConsensusError::MemberNotFound);
        }
        if !self.is_in_sync(&status, id) {
            return Err(ConsensusError::LearnerNotReady);
        }
        self.finish_change().await?;
        tracing::info!(id, "promoting a learner");
        self.commit_membership_change(MembershipChange::AddVoterIds(BTreeSet::from([id])), true)
            .await
    }

    /// Whether a learner has enough of the log to vote.
    pub(crate) fn is_in_sync(&self, status: &RaftStatus, id: MemberId) -> bool {
        let matched = status.matched.get(&id).copied().unwrap_or(0);
        matched > 0
            && matched.saturating_mul(100) >= status.last_log_index.saturating_mul(READY_PERCENT)
            && self.is_reachable(id)
    }

    /// Removes a member. To remove itself, the leader transfers leadership, and the new leader
    /// performs the removal.
    pub(crate) async fn member_remove_here(&self, id: MemberId) -> Result<(), ConsensusError> {
        if id == self.id {
            self.check_can_remove(&refresh_status(self), id)?;
            self.transfer_leadership(None).await?;
            return Err(ConsensusError::NotLeader);
        }
        let _changing = self.membership_lock.lock().await;
        let status = refresh_status(self);
        let change = if status.voters.contains(&id) {
            self.check_can_remove(&status, id)?;
            MembershipChange::RemoveVoters(BTreeSet::from([id]))
        } else if status.learners.contains(&id) {
            MembershipChange::RemoveNodes(BTreeSet::from([id]))
        } else {
            return Err(ConsensusError::MemberNotFound);
        };
        self.finish_change().await?;
        tracing::info!(id, "removing a member");
        self.commit_membership_change(change, false).await?;
        self.propose(&Command::MemberDelete { id }).await?;
        Ok(())
    }

    /// Checks that a quorum of the remaining voters is reachable.
    fn check_can_remove(&self, status: &RaftStatus, id: MemberId) -> Result<(), ConsensusError> {
        let remaining = status.voters.len().saturating_sub(1);
        if remaining == 0 {
            return Err(ConsensusError::NotEnoughStarted);
        }
        let mut reachable = self.reachable_voters(status);
        if !reachable.remove(&id) {
            return Ok(());
        }
        if reachable.len() < remaining / 2 + 1 {
            return Err(ConsensusError::Unhealthy);
        }
        Ok(())
    }

    /// Changes a member's peer URLs.
    pub(crate) async fn member_update_here(
        &self,
        id: MemberId,
        peer_urls: Vec<String>,
    ) -> Result<(), ConsensusError> {
        let _changing = self.membership_lock.lock().await;
        let mut record = self.state.member(id).ok_or(ConsensusError::MemberNotFound)?;
        let others = self.state.members();
        let has_url_conflict = |other: &MemberRecord| {
            other.id != id && other.peer_urls.iter().any(|url| peer_urls.contains(url))
        };
        let addresses = peer_addresses(&peer_urls);
        let Ok(addresses) = addresses else { return Err(ConsensusError::PeerUrlExists) };
        if others.iter().any(has_url_conflict) {
            // When members swap addresses, one must take a URL that the other has not given up yet.
            let is_there = if id == self.id {
                peer_urls == self.member.peer_urls
            } else {
                answers_at(&self.links.context, id, &addresses).await
            };
            if !is_there {
                return Err(ConsensusError::PeerUrlExists);
            }
        }
        let roster = self.links.context.roster.load_full();
        let mut node = roster.nodes.get(&id).cloned().ok_or(ConsensusError::MemberNotFound)?;
        node.addresses = addresses;
        self.commit_membership_change(
            MembershipChange::SetNodes(BTreeMap::from([(id, node)])),
            true,
        )
        .await?;
        record.peer_urls = peer_urls;
        self.propose(&Command::MemberPut(record)).await?;
        Ok(())
    }

    /// Completes a voter change whose leader died between the joint membership and the final one.
    pub(crate) async fn finish_change(&self) -> Result<(), ConsensusError> {
        let joint = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().len() > 1
        };
        if joint {
            tracing::info!("completing an interrupted membership change");
            self.commit_membership_change(MembershipChange::AddVoterIds(BTreeSet::new()), false)
                .await?;
        }
        Ok(())
    }

    /// Commits a change, first waiting for any change in progress. If `retain` is `true`, voters
    /// that the change removes stay on as learners; otherwise they leave the cluster.
    async fn commit_membership_change(
        &self,
        change: MembershipChange,
        retain: bool,
    ) -> Result<(), ConsensusError> {
        let deadline = Instant::now() + self.timing.request_timeout();
        while Instant::now() < deadline {
            let error = match self.raft.change_membership(change.clone(), retain).await {
                Ok(written) => {
                    wait_for_membership(self, written.log_id).await;
                    return Ok(());
                }
                Err(RaftError::Fatal(_)) => return Err(ConsensusError::Stopped),
                Err(RaftError::APIError(error)) => error,
            };
            match error {
                ClientWriteError::ForwardToLeader(_) => return Err(ConsensusError::NotLeader),
                ClientWriteError::LogEntryDiscarded(_) => {
                    return Err(ConsensusError::LeaderChanged);
                }
                // A new leader must first commit an entry of its own term.
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_),
                ) => {
                    sleep(RETRY_PAUSE).await;
                }
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::LearnerNotFound(_),
                ) => return Err(ConsensusError::MemberNotFound),
                error => {
                    tracing::warn!(%error, "cannot change the membership");
                    return Err(ConsensusError::Unhealthy);
                }
            }
        }
        Err(ConsensusError::Timeout)
    }

    /// Transfers leadership to `to`, or to a reachable voter, preferring the most up-to-date, and
    /// waits for completion. Gives up if no quorum of voters is reachable for a quarter of the
    /// election timeout.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<MemberId>,
    ) -> Result<(), ConsensusError> {
        let status = refresh_status(self);
        if !status.is_leader() {
            return Err(ConsensusError::NotLeader);
        }
        match to {
            Some(to) if to == self.id => return Ok(()),
            Some(to) if !status.voters.contains(&to) => return Err(ConsensusError::BadTransferee),
            None if status.voters.len() < 2 => return Err(ConsensusError::BadTransferee),
            _ => {}
        }
        let started_at = Instant::now();
        let (quorum_deadline, deadline) =
            (started_at + self.timing.election() / 4, started_at + 4 * self.timing.election());
        let mut status_receiver = self.status.subscribe();
        // Each attempt waits longer than the last, so that an election on a slow machine is not
        // interrupted forever.
        let mut attempt_timeout = self.timing.election() / 4;
        for attempt in 0.. {
            if Instant::now() >= deadline {
                break;
            }
            let to = match to {
                Some(to) => to,
                None => match self.transfer_target(&status, attempt).await {
                    Err(ConsensusError::Unhealthy) if Instant::now() < quorum_deadline => {
                        sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    target => target?,
                },
            };
            tracing::info!(to, "transferring leadership");
            if self.raft.trigger().transfer_leader(to).await.is_err() {
                return Err(ConsensusError::Stopped);
            }
            let leader_changed =
                status_receiver.wait_for(|status| status.leader.is_some_and(|id| id != self.id));
            if tokio::time::timeout(attempt_timeout, leader_changed).await.is_ok() {
                return Ok(());
            }
            attempt_timeout *= 2;
        }
        Err(ConsensusError::Timeout)
    }

    /// Chooses the transfer target for attempt `attempt`. Reachable voters are tried in order of
    /// log progress, with slow responders last.
    async fn transfer_target(
        &self,
        status: &RaftStatus,
        attempt: usize,
    ) -> Result<MemberId, ConsensusError> {
        let others = status.voters.iter().copied().filter(|id| *id != self.id);
        let pings = others.map(async |id| (self.responds_to_ping(id).await, id));
        let mut candidates = futures::future::join_all(pings).await;
        candidates.retain(|(responded, _)| *responded != Some(false));
        if candidates.len() + 1 < quorum(status.voters.len()) {
            return Err(ConsensusError::Unhealthy);
        }
        let matched = |id: &MemberId| status.matched.get(id).copied().unwrap_or(0);
        candidates.sort_by_key(|(responded, id)| (responded.is_none(), Reverse(matched(id))));
        let target = candidates.get(attempt % candidates.len().max(1));
        target.map(|(_, id)| *id).ok_or(ConsensusError::BadTransferee)
    }

    /// Returns whether a member responds to a ping, or `None` on timeout, which is inconclusive on
    /// a busy machine. Heartbeats cannot be used, because the leader sends none during a transfer.
    async fn responds_to_ping(&self, id: MemberId) -> Option<bool> {
        let Some(link) = self.links.link_to(id, Lane::Urgent) else { return Some(false) };
        let response = tokio::time::timeout(self.timing.election() / 4, link.ping()).await;
        response.ok().map(|response| response.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::has_quorum_with_one_more;

    #[test]
    fn a_voter_is_added_where_a_quorum_with_it_is_up() {
        for (voters, needed) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 4), (6, 4), (7, 5)] {
            assert!(has_quorum_with_one_more(needed, voters), "{needed} of {voters}");
            assert!(!has_quorum_with_one_more(needed - 1, voters) || voters == 1, "{voters}");
        }
    }
}
