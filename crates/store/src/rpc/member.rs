//! The per-member context shared by all services: consensus, state, identity, settings and metrics.

use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::limits::QUOTA_BYTES_DEFAULT;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};

use super::caller::{LoginSettings, TokenProvider, TokenUse};
use super::disk::Disk;
use super::errors::ApiError;
use super::gateway::HttpAccess;
use super::limits::Limits;
use super::metrics::{Metrics, Rpc};
use super::pb::etcdserverpb::ResponseHeader;
use crate::raft::api::{Consensus, ConsensusError, RaftStatus};
use crate::store::state::{State, StateSize};
use crate::store::types::{AlarmKind, ClusterId, Command, MemberId, Reply, Revision};

/// The cluster ID and member ID of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The ID of this member.
    pub member: MemberId,
}

/// The number of consecutive election timeouts without a leader after which streams that require
/// one are ended (etcd `server/etcdserver/api/v3rpc/interceptor.go`, `maxNoLeaderCnt`).
const LEADERLESS_CHECKS_MAX: u32 = 3;

/// The interval between checks for low disk space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The settings of the API server.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The Raft election timeout. It determines the minimum lease TTL and how long to wait without
    /// a leader.
    pub election_timeout: Duration,
    /// The interval between progress notifications for idle watchers that requested them.
    pub progress_notify_interval: Duration,
    /// The space quota in bytes, as reported by `Status`.
    pub quota_bytes: u64,
    /// The limits on client requests.
    pub limits: Limits,
}

impl Default for Settings {
    /// Returns etcd's defaults.
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_secs(1),
            progress_notify_interval: Duration::from_mins(10),
            quota_bytes: QUOTA_BYTES_DEFAULT,
            limits: Limits::default(),
        }
    }
}

/// The context that every service needs. Cheap to clone.
#[derive(Clone)]
pub struct Member {
    pub(crate) consensus: Arc<dyn Consensus>,
    pub(crate) state: Arc<State>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) identity: Identity,
    pub(crate) settings: Settings,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) access: Arc<HttpAccess>,
    pub(crate) login: LoginSettings,
    pub(crate) tokens: TokenProvider,
    pub(super) token_use: Arc<TokenUse>,
    /// Cancelled when the server stops, which ends all streams.
    pub(crate) stop: CancellationToken,
    /// Whether the member has been without a leader long enough to end streams that require one.
    leaderless: Arc<watch::Sender<bool>>,
}

impl Member {
    /// Creates a member whose services read from `state` and write through `consensus`.
    pub fn new(
        consensus: Arc<dyn Consensus>,
        state: Arc<State>,
        disk: Arc<dyn Disk>,
        identity: Identity,
        settings: Settings,
        metrics: Arc<Metrics>,
    ) -> Self {
        let status = consensus.status();
        let stop = CancellationToken::new();
        let leaderless = Arc::new(watch::Sender::new(false));
        let access = Arc::default();
        Self {
            consensus,
            state,
            disk,
            status,
            identity,
            settings,
            metrics,
            access,
            login: LoginSettings::default(),
            tokens: TokenProvider::default(),
            token_use: Arc::default(),
            stop,
            leaderless,
        }
    }

    /// Restricts plain HTTP access to the hosts and origins in `access`. The default allows all.
    pub fn with_access(self, access: HttpAccess) -> Self {
        Self { access: Arc::new(access), ..self }
    }

    /// Overrides the default authentication settings.
    pub fn with_login(self, login: LoginSettings) -> Self {
        Self { login, ..self }
    }

    /// Sets the kind of token issued at login. The default is simple tokens.
    pub fn with_tokens(self, tokens: TokenProvider) -> Self {
        Self { tokens, ..self }
    }

    /// Builds a full response header for the given revision.
    pub(crate) fn header(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster,
            member_id: self.identity.member,
            revision,
            raft_term: self.status.borrow().term,
        }
    }

    /// Builds a response header for the current revision.
    pub(crate) fn current_header(&self) -> ResponseHeader {
        self.header(self.state.revision())
    }

    /// Rejects calls that a learner does not serve, and calls that require a leader when there is
    /// none (etcd `server/etcdserver/api/v3rpc/interceptor.go`).
    pub(crate) fn admit(
        &self,
        metadata: &MetadataMap,
        served_by: ServedBy,
    ) -> Result<(), ApiError> {
        let status = self.status.borrow();
        if served_by == ServedBy::Voters && status.is_learner() {
            return Err(ApiError::NOT_SUPPORTED_FOR_LEARNER);
        }
        if status.leader.is_none() && needs_leader(metadata) {
            return Err(ApiError::NO_LEADER);
        }
        Ok(())
    }

    /// Monitors whether a leader exists until the server stops. One task serves all streams, so
    /// that they do not each wake on every status change.
    pub(crate) async fn watch_leader(self) {
        let mut leaderless_checks = 0;
        let mut leader = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(self.settings.election_timeout) => {}
                () = self.stop.cancelled() => return,
            }
            let current = self.status.borrow().leader;
            if current.is_some() && current != leader {
                self.metrics.leader_changes.inc();
            }
            leader = current;
            leaderless_checks = if current.is_some() { 0 } else { leaderless_checks + 1 };
            let leaderless = leaderless_checks >= LEADERLESS_CHECKS_MAX;
            self.leaderless
                .send_if_modified(|current| std::mem::replace(current, leaderless) != leaderless);
        }
    }

    /// Waits until the server must end a stream: on shutdown or, if the client requires a leader,
    /// when the leader is lost.
    pub(crate) fn end_of_stream(
        &self,
        needs_leader: bool,
    ) -> impl Future<Output = ApiError> + Send + use<> {
        let stop = self.stop.clone();
        let mut leaderless = self.leaderless.subscribe();
        async move {
            tokio::select! {
                () = stop.cancelled() => ApiError::STOPPED,
                Ok(_) = leaderless.wait_for(|is_leaderless| *is_leaderless), if needs_leader => ApiError::NO_LEADER,
            }
        }
    }

    /// Records the outcome of a call in the metrics and converts it to a tonic result.
    pub(crate) fn respond<T, E: Into<Status>>(
        &self,
        rpc: Rpc,
        result: Result<T, E>,
    ) -> Result<Response<T>, Status> {
        let result = result.map_err(Into::into);
        let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
        self.metrics.handled(rpc, code);
        result.map(Response::new)
    }

    /// Proposes a command and converts a rejection by the store into an error.
    pub(crate) async fn propose(&self, command: Command) -> Result<Reply, ApiError> {
        let pending = PendingProposalGuard::new(&self.metrics);
        let applied = self.consensus.propose(command).await;
        drop(pending);
        let applied = applied.inspect_err(|_| self.metrics.proposals_failed.inc())?;
        Ok(applied.outcome?)
    }

    /// Proposes a command that may grow the store. If the store or this member's disk is full,
    /// raises the NOSPACE alarm instead, as etcd does (`server/etcdserver/apply/quota.go`), so that
    /// all members reject such writes. Once the alarm is active, a rejection appends nothing to the
    /// log, which saves the remaining space for essential writes.
    pub(crate) async fn propose_growth(&self, command: Command) -> Result<Reply, ApiError> {
        let is_low = self.status.borrow().low_space.is_some();
        if is_low || self.state.exceeds_quota(&command, self.settings.quota_bytes) {
            self.raise_no_space().await?;
            return Err(ApiError::NO_SPACE);
        }
        self.propose(command).await
    }

    async fn raise_no_space(&self) -> Result<(), ApiError> {
        let member = self.identity.member;
        if self.state.alarms().contains(&(member, AlarmKind::NoSpace)) {
            return Ok(());
        }
        let alarm = Command::Alarm { active: true, member, kind: AlarmKind::NoSpace };
        self.propose(alarm).await.map(drop)
    }

    /// Raises the NOSPACE alarm when the disk fills up for any reason. Runs until the server stops.
    pub(crate) async fn watch_space(self) {
        loop {
            tokio::select! {
                () = crate::timer::aligned_sleep(SPACE_CHECK_INTERVAL) => {}
                () = self.stop.cancelled() => return,
            }
            let Some(reason) = self.status.borrow().low_space.clone() else { continue };
            match self.raise_no_space().await {
                Ok(()) => tracing::debug!("the NOSPACE alarm is active: {reason}"),
                Err(error) => {
                    tracing::warn!("cannot raise the NOSPACE alarm ({reason}): {}", error.text());
                }
            }
        }
    }

    /// Returns the size on disk, which is at least the size of the next checkpoint, and the size in
    /// use.
    pub(crate) fn size(&self) -> StateSize {
        let StateSize { total, in_use } = self.state.size_bytes();
        StateSize { total: total.max(self.disk.size().unwrap_or(0)), in_use }
    }

    /// Waits until a local read is linearizable.
    pub(crate) async fn barrier(&self) -> Result<(), ApiError> {
        let result = self.consensus.read_barrier().await;
        match &result {
            Ok(()) | Err(ConsensusError::Stopped) => {}
            Err(ConsensusError::Timeout) => self.metrics.requests.reads_slow.inc(),
            Err(_) => self.metrics.requests.reads_failed.inc(),
        }
        Ok(result?)
    }
}

/// A guard that counts a pending proposal, and decrements the count even if the client disconnects.
struct PendingProposalGuard<'a>(&'a Metrics);

impl<'a> PendingProposalGuard<'a> {
    fn new(metrics: &'a Metrics) -> Self {
        metrics.proposals_pending.inc();
        Self(metrics)
    }
}

impl Drop for PendingProposalGuard<'_> {
    fn drop(&mut self) {
        self.0.proposals_pending.dec();
    }
}

/// The members that serve a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedBy {
    /// Voters only.
    Voters,
    /// Voters and learners.
    All,
}

/// Returns whether the client requires the member to have a leader.
pub(crate) fn needs_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}
