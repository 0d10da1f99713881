//! The Lease service: grants, revokes, renews and lists leases. A grant for ID 0 gets a random ID,
//! and goes through `propose_growth`, which rejects it if the quota is exceeded or the disk is
//! full.

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX;
use tonic::{Code, Request, Response, Status, Streaming};

use super::caller::{Credentials, with_caller};
use super::errors::ApiError;
use super::member::{Member, ServedBy, needs_leader};
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use crate::store::types::{Caller, Command, LeaseId, Reply};

/// The maximum number of attempts to pick an unused random lease ID. Two IDs collide with a
/// probability of 1 in 2^63.
const ID_ATTEMPTS_MAX: usize = 3;

/// The Lease service of a member.
#[derive(Clone)]
pub(crate) struct LeaseService(pub(crate) Member);

impl LeaseService {
    async fn grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<pb::LeaseGrantResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let pb::LeaseGrantRequest { id, ttl } = request.into_inner();
        if ttl > LEASE_TTL_SECONDS_MAX {
            return Err(ApiError::LEASE_TTL_TOO_LARGE);
        }
        let ttl = ttl.max(self.shortest_ttl());
        let mut attempts = if id == 0 { ID_ATTEMPTS_MAX } else { 1 };
        loop {
            attempts -= 1;
            let id = if id == 0 { random_id() } else { id };
            let command = with_caller(caller.clone(), Command::LeaseGrant { id, ttl });
            match self.0.propose_growth(command).await {
                Ok(Reply::LeaseGranted { revision, id, ttl }) => {
                    let header = Some(self.0.header(revision));
                    return Ok(pb::LeaseGrantResponse { header, id, ttl, error: String::new() });
                }
                Ok(_) => return Err(ApiError::MISMATCH),
                Err(ApiError::LEASE_EXISTS) if attempts > 0 => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the minimum TTL in seconds: 1.5 election timeouts, rounded up (etcd
    /// `server/etcdserver/server.go`, `minTTL`), so that a lease outlives an election.
    fn shortest_ttl(&self) -> i64 {
        let milliseconds = self.0.settings.election_timeout.as_millis() * 3 / 2;
        i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(LEASE_TTL_SECONDS_MAX)
    }

    async fn revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<pb::LeaseRevokeResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        // Attach a caller even if anonymous, because a command without one counts as internal to
        // the cluster.
        let anonymous = || Caller { user: String::new(), revision: 0 };
        let caller = self.0.state.auth_enabled().then(|| caller.unwrap_or_else(anonymous));
        let id = request.into_inner().id;
        self.0.propose(with_caller(caller, Command::LeaseRevoke { id })).await?;
        Ok(pb::LeaseRevokeResponse { header: Some(self.0.current_header()) })
    }

    async fn time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<pb::LeaseTimeToLiveResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let caller = caller.as_ref();
        self.0.permit_authenticated(caller)?;
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        if keys {
            self.0.permit(|auth, leases| auth.permit_lease_keys(caller, leases, id))?;
        }
        let view = self.0.consensus.lease_view(id, keys).await?;
        if keys {
            self.0.check_auth_revision(caller)?;
        }
        Ok(pb::LeaseTimeToLiveResponse {
            header: Some(self.0.current_header()),
            id,
            ttl: view.ttl,
            granted_ttl: view.granted_ttl,
            keys: view.keys,
        })
    }

    async fn leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<pb::LeaseLeasesResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let caller = caller.as_ref();
        self.0.permit_authenticated(caller)?;
        let leases = self.0.state.leases();
        self.0.permit(|auth, lease_table| {
            let mut ids = leases.iter().map(|(id, _)| *id);
            ids.try_for_each(|id| auth.permit_lease_keys(caller, lease_table, id))
        })?;
        let mut leases: Vec<_> = leases.into_iter().map(|(id, _)| id).collect();
        self.0.consensus.lease_sort(&mut leases);
        Ok(pb::LeaseLeasesResponse {
            header: Some(self.0.current_header()),
            leases: leases.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
        })
    }

    /// Serves a keep-alive stream for gRPC or the gateway.
    pub(crate) fn serve_keep_alive(
        &self,
        request: Request<KeepAliveRequests>,
    ) -> Result<BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>, Status> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let end = self.0.end_of_stream(needs_leader(request.metadata())).boxed();
        let (member, credentials) = (self.0.clone(), Credentials::from_request(&request));
        let requests = request.into_inner();
        let state = KeepAliveStream { member, credentials, requests, end, finished: false };
        let responses = stream::unfold(state, |mut state| async move {
            state.next().await.map(|response| (response, state))
        });
        Ok(responses.boxed())
    }
}

/// Returns a random positive lease ID.
fn random_id() -> LeaseId {
    rand::random_range(1..=LeaseId::MAX)
}

/// Renews one lease. The header is taken first, because a client may rely on the lease from that
/// revision on.
async fn renew(
    member: &Member,
    credentials: &Credentials,
    id: LeaseId,
) -> Result<pb::LeaseKeepAliveResponse, ApiError> {
    let header = Some(member.current_header());
    let caller = member.caller_with(credentials).await?;
    member.permit(|auth, leases| auth.permit_renewal(caller.as_ref(), leases, id))?;
    let ttl = member.consensus.lease_renew(id).await?;
    Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
}

/// A client's stream of keep-alive requests.
pub(crate) type KeepAliveRequests = BoxStream<'static, Result<pb::LeaseKeepAliveRequest, Status>>;

/// The state of a keep-alive stream.
struct KeepAliveStream {
    member: Member,
    credentials: Credentials,
    requests: KeepAliveRequests,
    /// Becomes ready when the member ends the stream.
    end: BoxFuture<'static, ApiError>,
    finished: bool,
}

impl KeepAliveStream {
    /// Handles the next request. Returns `None` when the client has finished sending.
    async fn next(&mut self) -> Option<Result<pb::LeaseKeepAliveResponse, Status>> {
        if self.finished {
            return None;
        }
        let response = tokio::select! {
            request = self.requests.next() => match request {
                Some(Ok(request)) => {
                    self.member.metrics.message_received(Rpc::LeaseKeepAlive);
                    renew(&self.member, &self.credentials, request.id).await.map_err(Status::from)
                }
                None => {
                    self.finished = true;
                    self.member.metrics.handled(Rpc::LeaseKeepAlive, Code::Ok);
                    return None;
                }
                Some(Err(status)) => Err(status),
            },
            reason = &mut self.end => Err(reason.into()),
        };
        match &response {
            Ok(_) => self.member.metrics.message_sent(Rpc::LeaseKeepAlive),
            Err(status) => {
                self.finished = true;
                self.member.metrics.handled(Rpc::LeaseKeepAlive, status.code());
            }
        }
        Some(response)
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.0.respond(Rpc::LeaseGrant, self.grant(request).await)
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.0.respond(Rpc::LeaseRevoke, self.revoke(request).await)
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.serve_keep_alive(request.map(StreamExt::boxed)).map(Response::new)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.0.respond(Rpc::LeaseTimeToLive, self.time_to_live(request).await)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.0.respond(Rpc::LeaseLeases, self.leases(request).await)
    }
}
