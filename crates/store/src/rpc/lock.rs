//! The Lock service. Each waiter creates its own key under the lock's prefix, and the oldest key
//! holds the lock. `created_at(key, 0)` tests that the key does not exist yet.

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
        let (client, v3lockpb::LockRequest { name, lease }) =
            ConcurrencyClient::from_request(&self.0, request);
        let lease = client.lease_or_grant(lease).await?;
        let prefix = prefix(&name);
        let waiter_key = key(&prefix, lease);
        let owner = op(Op::RequestRange(first_created(&prefix)));
        let put = pb::PutRequest { key: waiter_key.clone(), lease, ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![created_at(&waiter_key, 0)],
            success: vec![op(Op::RequestPut(put)), owner.clone()],
            failure: vec![op(Op::RequestRange(get(&waiter_key))), owner],
        };
        let response = client.txn(txn).await?;
        let guard = WaiterKeyGuard::new(&client, &waiter_key);
        let waiter_revision = match first_read(&response, 0) {
            Some(kv) if !response.succeeded => kv.create_revision,
            _ => revision(response.header.as_ref()),
        };
        if first_read(&response, 1).is_none_or(|owner| owner.create_revision == waiter_revision) {
            guard.disarm();
            return Ok(v3lockpb::LockResponse { header: response.header, key: waiter_key });
        }
        client.wait_for_older(&prefix, waiter_revision - 1).await?;
        let range_response = client.range(get(&waiter_key)).await?;
        if range_response.kvs.is_empty() {
            return Err(Status::unknown("mutex: session is expired"));
        }
        guard.disarm();
        Ok(v3lockpb::LockResponse { header: range_response.header, key: waiter_key })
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
        let (client, v3lockpb::UnlockRequest { key }) =
            ConcurrencyClient::from_request(&self.0, request);
        let deleted = client.delete(key).await;
        let response = deleted.map(|deleted| v3lockpb::UnlockResponse { header: deleted.header });
        self.0.respond(Rpc::Unlock, response)
    }
}
