//! Handles leader-only requests, either locally or by forwarding them to the leader.
//!
//! A request is retried only if it certainly had no effect: it was never sent, or the recipient was
//! not the leader.

use std::time::Duration;

use bytes::Bytes;
use openraft::impls::ProgressResponder;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::api::{AppliedCommand, ConsensusError, LeaseView};
use super::net::link::CallError;
use super::net::wire::{self, Lane, PeerFrameKind};
use super::rounds::ProposalResult;
use super::shared::RaftShared;
use super::types::{LeaderTerm, Proposal};
use crate::store::types::{Command, LeaseId, MemberId, MemberRecord};

/// Pause before a request is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A request to the leader, other than a proposal. `keys` requests the keys attached to the lease,
/// and `voter` requests that the new member be promoted once it has caught up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ForwardRequest {
    ReadIndex,
    LeaseRenew(LeaseId),
    LeaseView { id: LeaseId, keys: bool },
    MemberAdd { member: MemberRecord, voter: bool },
    MemberPromote(MemberId),
    MemberRemove(MemberId),
    MemberUpdate { id: MemberId, peer_urls: Vec<String> },
}

/// The behaviour of a request when there is no leader (etcd `server/etcdserver/v3_server.go`,
/// `waitLeader`, and `server.go`, `mayAddMember`).
#[derive(Clone, Copy)]
enum NoLeaderPolicy {
    /// Waits for the request timeout, then fails with a timeout.
    Timeout,
    /// Waits for the request timeout, then fails with "no leader".
    NoLeader,
    /// Waits for one election timeout, then fails with "unhealthy cluster".
    Unhealthy,
}

impl NoLeaderPolicy {
    fn error(self) -> ConsensusError {
        match self {
            Self::Timeout => ConsensusError::Timeout,
            Self::NoLeader => ConsensusError::NoLeader,
            Self::Unhealthy => ConsensusError::Unhealthy,
        }
    }
}

impl ForwardRequest {
    fn no_leader_policy(&self) -> NoLeaderPolicy {
        match self {
            Self::ReadIndex | Self::MemberRemove(_) | Self::MemberUpdate { .. } => {
                NoLeaderPolicy::Timeout
            }
            Self::LeaseRenew(_) | Self::LeaseView { .. } | Self::MemberPromote(_) => {
                NoLeaderPolicy::NoLeader
            }
            Self::MemberAdd { .. } => NoLeaderPolicy::Unhealthy,
        }
    }
}

/// The leader's response to a `ForwardRequest`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ForwardResponse {
    Index(u64),
    Ttl(i64),
    Lease(LeaseView),
    Done,
}

impl RaftShared {
    /// Replicates a command and waits until it is applied here.
    pub(crate) async fn propose(
        &self,
        command: &Command,
    ) -> Result<AppliedCommand, ConsensusError> {
        let _permit = self.admit()?;
        let bytes = crate::store::codec::encode(command);
        self.retry_on_leader(NoLeaderPolicy::Timeout, |leader| {
            self.propose_at(leader, bytes.clone())
        })
        .await
    }

    /// Sends `call` to the leader and returns the response.
    pub(crate) async fn call_leader(
        &self,
        call: ForwardRequest,
    ) -> Result<ForwardResponse, ConsensusError> {
        self.retry_on_leader(call.no_leader_policy(), |leader| self.call_at(leader, call.clone()))
            .await
    }

    /// Retries `attempt` until the request times out, as long as it reports that it had no effect.
    async fn retry_on_leader<T, F: Future<Output = Result<T, ConsensusError>>>(
        &self,
        policy: NoLeaderPolicy,
        attempt: impl Fn(MemberId) -> F,
    ) -> Result<T, ConsensusError> {
        let deadline = Instant::now() + self.timing.request_timeout();
        let mut status = self.status.subscribe();
        let attempts = async {
            loop {
                let leader = {
                    let current = status.borrow_and_update();
                    if current.failed.is_some() || self.is_closing() {
                        return Err(ConsensusError::Stopped);
                    }
                    current.leader
                };
                if let Some(leader) = leader {
                    match attempt(leader).await {
                        Err(ConsensusError::NotLeader | ConsensusError::NoLeader) => {}
                        result => return result,
                    }
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                let wait = match policy {
                    NoLeaderPolicy::Unhealthy => self.timing.election(),
                    NoLeaderPolicy::Timeout | NoLeaderPolicy::NoLeader => {
                        self.timing.request_timeout()
                    }
                };
                let leader_elected = status.wait_for(|current| {
                    current.leader.is_some() || current.failed.is_some() || self.is_closing()
                });
                match timeout(wait, leader_elected).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) => return Err(ConsensusError::Stopped),
                    Err(_) => return Err(policy.error()),
                }
            }
        };
        let timeout_error = || match self.status.borrow().leader {
            None => policy.error(),
            Some(_) => ConsensusError::Timeout,
        };
        timeout_at(deadline, attempts).await.unwrap_or_else(|_| Err(timeout_error()))
    }

    async fn propose_at(
        &self,
        leader: MemberId,
        bytes: Bytes,
    ) -> Result<AppliedCommand, ConsensusError> {
        if leader == self.id {
            // Returns once the entry is applied.
            let (index, term, outcome) = self.propose_here(bytes).await?;
            return Ok(AppliedCommand { index, term, outcome });
        }
        let response =
            self.send(leader, |id| Ok(wire::frame_raw(PeerFrameKind::Propose, id, &bytes)));
        let committed: ProposalResult = response.await?;
        let (index, term, outcome) = committed?;
        self.wait_until_applied(index).await?;
        Ok(AppliedCommand { index, term, outcome })
    }

    /// Proposes locally if this member is still the leader in `term`, and waits until the entry is
    /// applied.
    pub(crate) async fn propose_in_term(
        &self,
        bytes: Bytes,
        term: u64,
    ) -> Result<(), ConsensusError> {
        let (responder, written) = ProgressResponder::complete_only();
        let leader = LeaderTerm { term };
        let write = self.raft.write(Proposal(bytes)).responder(responder).with_leader(leader);
        write.await.map_err(|_| ConsensusError::Stopped)?;
        match written.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConsensusError::NotLeader),
            Err(_) => Err(ConsensusError::Stopped),
        }
    }

    pub(super) async fn call_at(
        &self,
        leader: MemberId,
        call: ForwardRequest,
    ) -> Result<ForwardResponse, ConsensusError> {
        if leader == self.id {
            return self.serve_call(call).await;
        }
        let response: Result<ForwardResponse, ConsensusError> =
            self.send(leader, |id| wire::encode_frame(PeerFrameKind::Call, id, &call)).await?;
        response
    }

    /// Sends a frame to a member over the connection for client requests (`Lane::Client`) and reads
    /// the response. Returns [`ConsensusError::NotLeader`] if the frame was never sent, so that the
    /// caller can retry.
    async fn send<T: serde::de::DeserializeOwned>(
        &self,
        to: MemberId,
        frame: impl FnOnce(u64) -> Result<Bytes, wire::WireError>,
    ) -> Result<T, ConsensusError> {
        let link = self.links.link_to(to, Lane::Client).ok_or(ConsensusError::NotLeader)?;
        let id = link.next_id();
        let frame = frame(id).map_err(|_| ConsensusError::NotLeader)?;
        let body = link.call(id, frame).await.map_err(|error| match error {
            CallError::NotSent(_) => ConsensusError::NotLeader,
            CallError::Lost | CallError::Failed(_) => ConsensusError::ConnectionLost,
        })?;
        wire::decode_body(&body).map_err(|_| ConsensusError::ConnectionLost)
    }

    /// Handles a proposal forwarded by another member.
    pub(crate) async fn serve_propose(&self, bytes: Bytes) -> ProposalResult {
        let _permit = self.admit()?;
        self.propose_here(bytes).await
    }

    /// Handles a leader-only request from this or another member.
    pub(crate) async fn serve_call(
        &self,
        call: ForwardRequest,
    ) -> Result<ForwardResponse, ConsensusError> {
        if !self.status.borrow().is_leader() {
            return Err(ConsensusError::NotLeader);
        }
        match call {
            ForwardRequest::ReadIndex => self.read_index().await.map(ForwardResponse::Index),
            ForwardRequest::LeaseRenew(id) => {
                self.lease_renew_here(id).await.map(ForwardResponse::Ttl)
            }
            ForwardRequest::LeaseView { id, keys } => {
                self.lease_view_here(id, keys).await.map(ForwardResponse::Lease)
            }
            ForwardRequest::MemberAdd { member, voter } => {
                self.member_add_here(member, voter).await.map(|()| ForwardResponse::Done)
            }
            ForwardRequest::MemberPromote(id) => {
                self.member_promote_here(id).await.map(|()| ForwardResponse::Done)
            }
            ForwardRequest::MemberRemove(id) => {
                self.member_remove_here(id).await.map(|()| ForwardResponse::Done)
            }
            ForwardRequest::MemberUpdate { id, peer_urls } => {
                self.member_update_here(id, peer_urls).await.map(|()| ForwardResponse::Done)
            }
        }
    }
}
