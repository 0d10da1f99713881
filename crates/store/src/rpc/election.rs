//! The Election service.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use pb::request_op::Request as Op;
use tonic::{Code, Request, Response, Status};

use super::concurrency::{
    ConcurrencyClient, WaiterKeyGuard, check_not_cancelled, created_at, end, first_created,
    first_read, get, key, op, prefix, revision,
};
use super::member::Member;
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use super::pb::mvccpb::KeyValue;
use super::pb::mvccpb::event::EventType;
use super::pb::v3electionpb::{self as election, election_server};

/// The Election service of a member.
#[derive(Clone)]
pub(crate) struct ElectionService(Member);

type Leaders = BoxStream<'static, Result<election::LeaderResponse, Status>>;

impl ElectionService {
    pub(crate) fn new(member: &Member) -> Self {
        Self(member.clone())
    }

    async fn run_campaign(
        &self,
        request: Request<election::CampaignRequest>,
    ) -> Result<election::CampaignResponse, Status> {
        let (client, request) = ConcurrencyClient::from_request(&self.0, request);
        let election::CampaignRequest { name, lease, value } = request;
        let lease = client.lease_or_grant(lease).await?;
        let prefix = prefix(&name);
        let candidate_key = key(&prefix, lease);
        let put = pb::PutRequest {
            key: candidate_key.clone(),
            value: value.clone(),
            lease,
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![created_at(&candidate_key, 0)],
            success: vec![op(Op::RequestPut(put))],
            failure: vec![op(Op::RequestRange(get(&candidate_key)))],
        };
        let response = client.txn(txn).await?;
        let guard = WaiterKeyGuard::new(&client, &candidate_key);
        let existing = first_read(&response, 0).filter(|_| !response.succeeded);
        let rev = existing.map_or(revision(response.header.as_ref()), |kv| kv.create_revision);
        let leader = election::LeaderKey { name, key: candidate_key, rev, lease };
        // An existing candidate may now be campaigning with a different value.
        if existing.is_some_and(|kv| kv.value != value) {
            proclaim(&client, &leader, value).await?;
        }
        client.wait_for_older(&prefix, rev - 1).await?;
        guard.disarm();
        Ok(election::CampaignResponse { header: response.header, leader: Some(leader) })
    }
}

/// Changes the value of a leader.
async fn proclaim(
    client: &ConcurrencyClient,
    leader: &election::LeaderKey,
    value: Bytes,
) -> Result<Option<pb::ResponseHeader>, Status> {
    let (key, lease) = (leader.key.clone(), leader.lease);
    let put = pb::PutRequest { key, value, lease, ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![created_at(&leader.key, leader.rev)],
        success: vec![op(Op::RequestPut(put))],
        failure: vec![],
    };
    let response = client.txn(txn).await?;
    if response.succeeded {
        Ok(response.header)
    } else {
        Err(Status::unknown("election: not leader"))
    }
}

/// Returns the leader key of a request, which is required to act as the leader.
fn require_leader_key(leader: Option<election::LeaderKey>) -> Result<election::LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// The state of an `Observe` stream: the current leader, its watch and pending responses.
struct LeaderObserver {
    client: ConcurrencyClient,
    prefix: Bytes,
    leader: Option<(Bytes, BoxStream<'static, Result<pb::WatchResponse, Status>>)>,
    pending_responses: Vec<election::LeaderResponse>,
}

impl LeaderObserver {
    /// Returns the next leader, or the next value of the current leader.
    async fn next(&mut self) -> Result<election::LeaderResponse, Status> {
        loop {
            if let Some(response) = self.pending_responses.pop() {
                return Ok(response);
            }
            match &mut self.leader {
                None => return self.wait_for_leader().await,
                Some((_, events)) => {
                    let Some(response) = events.next().await else {
                        return Err(Status::cancelled("the watch ended"));
                    };
                    let response = check_not_cancelled(response?)?;
                    self.queue_events(response);
                }
            }
        }
    }

    /// Waits for a leader and starts watching its key.
    async fn wait_for_leader(&mut self) -> Result<election::LeaderResponse, Status> {
        let oldest = self.client.range(first_created(&self.prefix)).await?;
        let mut header = oldest.header.unwrap_or_default();
        let kv: KeyValue = if let Some(kv) = oldest.kvs.into_iter().next() {
            kv
        } else {
            let prefix_range = (self.prefix.clone(), end(&self.prefix));
            let kv = self
                .client
                .wait_for(prefix_range.0, prefix_range.1, header.revision, EventType::Put)
                .await?;
            header.revision = kv.mod_revision;
            kv
        };
        let events = self.client.watch(kv.key.clone(), Bytes::new(), header.revision + 1)?;
        self.leader = Some((kv.key.clone(), events));
        Ok(election::LeaderResponse { header: Some(header), kv: Some(kv) })
    }

    fn queue_events(&mut self, response: pb::WatchResponse) {
        for event in response.events {
            if event.r#type() == EventType::Delete {
                self.leader = None;
                break;
            }
            let header = response.header;
            self.pending_responses.insert(0, election::LeaderResponse { header, kv: event.kv });
        }
    }
}

#[tonic::async_trait]
impl election_server::Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<election::CampaignRequest>,
    ) -> Result<Response<election::CampaignResponse>, Status> {
        self.0.respond(Rpc::Campaign, self.run_campaign(request).await)
    }

    async fn proclaim(
        &self,
        request: Request<election::ProclaimRequest>,
    ) -> Result<Response<election::ProclaimResponse>, Status> {
        let response = async {
            let (client, request) = ConcurrencyClient::from_request(&self.0, request);
            let header =
                proclaim(&client, &require_leader_key(request.leader)?, request.value).await?;
            Ok::<_, Status>(election::ProclaimResponse { header })
        };
        self.0.respond(Rpc::Proclaim, response.await)
    }

    async fn leader(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<election::LeaderResponse>, Status> {
        let response = async {
            let (client, request) = ConcurrencyClient::from_request(&self.0, request);
            let oldest = client.range(first_created(&prefix(&request.name))).await?;
            let kv = oldest.kvs.into_iter().next();
            let kv = kv.ok_or_else(|| Status::unknown("election: no leader"))?;
            Ok::<_, Status>(election::LeaderResponse { header: oldest.header, kv: Some(kv) })
        };
        self.0.respond(Rpc::Leader, response.await)
    }

    type ObserveStream = Leaders;

    async fn observe(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<Leaders>, Status> {
        let (client, request) = ConcurrencyClient::from_request(&self.0, request);
        let prefix = prefix(&request.name);
        let observer =
            LeaderObserver { client, prefix, leader: None, pending_responses: Vec::new() };
        let metrics = self.0.metrics.clone();
        let leaders = stream::unfold(Some(observer), move |observer| {
            let metrics = metrics.clone();
            async move {
                let mut observer = observer?;
                let next = observer.next().await;
                let code = next.as_ref().map_or_else(Status::code, |_| Code::Ok);
                if code == Code::Ok {
                    metrics.message_sent(Rpc::Observe);
                    return Some((next, Some(observer)));
                }
                metrics.handled(Rpc::Observe, code);
                Some((next, None))
            }
        });
        Ok(Response::new(leaders.boxed()))
    }

    async fn resign(
        &self,
        request: Request<election::ResignRequest>,
    ) -> Result<Response<election::ResignResponse>, Status> {
        let response = async {
            let (client, request) = ConcurrencyClient::from_request(&self.0, request);
            let leader = require_leader_key(request.leader)?;
            let delete = pb::DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
            let txn = pb::TxnRequest {
                compare: vec![created_at(&leader.key, leader.rev)],
                success: vec![op(Op::RequestDeleteRange(delete))],
                failure: vec![],
            };
            let header = client.txn(txn).await?.header;
            Ok::<_, Status>(election::ResignResponse { header })
        };
        self.0.respond(Rpc::Resign, response.await)
    }
}
