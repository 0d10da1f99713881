//! The Lock service.

use pb::request_op::Request as Op;
use tonic::{Request, Response, Status};

use super::concurrency::{
    ConcurrencyClient, WaiterKeyGuard, created_at, first_created, first_read, get, key, op, prefix,
    revision,
};
use super::member::Member;
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use super::pb::v3lockpb::{self, lock_server};

/// The Lock service of a member.
#[derive(Clone)]
pub(crate) struct LockService(Member);

impl LockService {
    pub(crate) fn new(member: &Member) -> Self {
        Self(member.clone())
    }

    async fn acquire(
        &self,
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<v3lockpb::LockResponse, Status> {
        let (recipe, v3lockpb::LockRequest { name, lease }) =
            ConcurrencyClient::from_request(&self.0, request);
        let lease = recipe.lease(lease).await?;
        let prefix = prefix(&name);
        let own_key = key(&prefix, lease);
        let owner = op(Op::RequestRange(first_created(&prefix)));
        let put = pb::PutRequest { key: own_key.clone(), lease, ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![created_at(&own_key, 0)],
            success: vec![op(Op::RequestPut(put)), owner.clone()],
            failure: vec![op(Op::RequestRange(get(&own_key))), owner],
        };
        let response = recipe.txn(txn).await?;
        let guard = WaiterKeyGuard::hold(&recipe, &own_key);
        let own_revision = match first_read(&response, 0) {
            Some(kv) if !response.succeeded => kv.create_revision,
            _ => revision(response.header.as_ref()),
        };
        if first_read(&response, 1).is_none_or(|owner| owner.create_revision == own_revision) {
            guard.keep();
            return Ok(v3lockpb::LockResponse { header: response.header, key: own_key });
        }
        recipe.wait_for_older(&prefix, own_revision - 1).await?;
        let found = recipe.range(get(&own_key)).await?;
        if found.kvs.is_empty() {
            return Err(Status::unknown("mutex: session is expired"));
        }
        guard.keep();
        Ok(v3lockpb::LockResponse { header: found.header, key: own_key })
    }
}

#[tonic::async_trait]
impl lock_server::Lock for LockService {
    async fn lock(
        &self,
        request: Request<v3lockpb::LockRequest>,
    ) -> Result<Response<v3lockpb::LockResponse>, Status> {
        self.0.respond(Rpc::Lock, self.acquire(request).await)
    }

    async fn unlock(
        &self,
        request: Request<v3lockpb::UnlockRequest>,
    ) -> Result<Response<v3lockpb::UnlockResponse>, Status> {
        let (recipe, v3lockpb::UnlockRequest { key }) =
            ConcurrencyClient::from_request(&self.0, request);
        let deleted = recipe.delete(key).await;
        let response = deleted.map(|deleted| v3lockpb::UnlockResponse { header: deleted.header });
        self.0.respond(Rpc::Unlock, response)
    }
}
