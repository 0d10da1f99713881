//! The building blocks of locks and elections (etcd `client/v3/concurrency`). Each waiter has its
//! own key under a common prefix, attached to a lease, and the oldest key wins.
//!
//! All operations go through the services on behalf of the caller, so permissions are checked
//! there.

use bytes::Bytes;
use futures::{StreamExt, stream};
use pb::kv_server::Kv;
use pb::lease_server::Lease;
use pb::request_op::Request as Op;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use super::kv::KvService;
use super::lease::LeaseService;
use super::member::Member;
use super::pb::etcdserverpb as pb;
use super::pb::mvccpb::KeyValue;
use super::pb::mvccpb::event::EventType;
use super::watch::WatchService;

/// The TTL in seconds of the lease granted when a request specifies none.
const LEASE_SECONDS: i64 = 60;

/// Calls the services on behalf of one caller.
#[derive(Clone)]
pub(super) struct ConcurrencyClient {
    member: Member,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl ConcurrencyClient {
    /// Splits a request into a client for its caller and the request message.
    pub(super) fn from_request<T>(member: &Member, request: Request<T>) -> (Self, T) {
        let (metadata, extensions, message) = request.into_parts();
        (Self { member: member.clone(), metadata, extensions }, message)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    fn kv(&self) -> KvService {
        KvService(self.member.clone())
    }

    /// Returns the given lease, or grants a new one if it is 0.
    pub(super) async fn lease_or_grant(&self, requested_id: i64) -> Result<i64, Status> {
        if requested_id != 0 {
            return Ok(requested_id);
        }
        let request = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let service = LeaseService(self.member.clone());
        Ok(service.lease_grant(self.request(request)).await?.into_inner().id)
    }

    pub(super) async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(Kv::txn(&self.kv(), self.request(txn)).await?.into_inner())
    }

    pub(super) async fn range(&self, range: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(Kv::range(&self.kv(), self.request(range)).await?.into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        Ok(Kv::delete_range(&self.kv(), self.request(request)).await?.into_inner())
    }

    /// Waits until all keys under `prefix` created at or before `revision` are deleted, watching
    /// them one at a time.
    pub(super) async fn wait_for_older(&self, prefix: &Bytes, revision: i64) -> Result<(), Status> {
        loop {
            let request = pb::RangeRequest {
                max_create_revision: revision,
                sort_order: pb::range_request::SortOrder::Descend.into(),
                ..first_created(prefix)
            };
            let response = self.range(request).await?;
            let Some(last) = response.kvs.into_iter().next() else { return Ok(()) };
            let from = response.header.map_or(0, |header| header.revision);
            self.wait_for(last.key, Bytes::new(), from, EventType::Delete).await?;
        }
    }

    /// Waits for an event of the given kind in a range and returns its key-value pair.
    pub(super) async fn wait_for(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
        kind: EventType,
    ) -> Result<KeyValue, Status> {
        let mut events = self.watch(key, range_end, start_revision)?;
        while let Some(response) = events.next().await {
            let mut events = check_not_cancelled(response?)?.events.into_iter();
            if let Some(event) = events.find(|event| event.r#type() == kind) {
                return Ok(event.kv.unwrap_or_default());
            }
        }
        Err(Status::cancelled("the watch ended"))
    }

    /// Watches a range from the given revision.
    pub(super) fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Result<stream::BoxStream<'static, Result<pb::WatchResponse, Status>>, Status> {
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let create = pb::watch_request::RequestUnion::CreateRequest(create);
        let create = pb::WatchRequest { request_union: Some(create) };
        let requests = stream::iter([Ok(create)]).chain(stream::pending()).boxed();
        WatchService(self.member.clone()).open(self.request(requests))
    }
}

/// Passes a watch response through, or fails if the watch was cancelled.
pub(super) fn check_not_cancelled(
    response: pb::WatchResponse,
) -> Result<pb::WatchResponse, Status> {
    if !response.canceled {
        return Ok(response);
    }
    if response.compact_revision > 0 {
        return Err(super::errors::ApiError::COMPACTED.into());
    }
    Err(Status::cancelled(response.cancel_reason))
}

/// Returns the key prefix of a lock or election.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the key of the waiter that holds `lease`.
pub(super) fn key(prefix: &[u8], lease: i64) -> Bytes {
    [prefix, format!("{lease:x}").as_bytes()].concat().into()
}

/// Returns the range end for a prefix that ends with a slash.
pub(super) fn end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Builds a request for the oldest key under a prefix.
pub(super) fn first_created(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end(prefix),
        limit: 1,
        sort_order: pb::range_request::SortOrder::Ascend.into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Builds a comparison that the key was created at `revision`, where 0 means that it does not
/// exist.
pub(super) fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    }
}

/// Wraps a request as a transaction operation.
pub(super) fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Builds a request for one key.
pub(super) fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..Default::default() }
}

/// Returns the first key-value pair read by the operation at `index` of a transaction.
pub(super) fn first_read(response: &pb::TxnResponse, index: usize) -> Option<&KeyValue> {
    match response.responses.get(index)?.response.as_ref()? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

/// Returns the revision in a response header.
pub(super) fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Deletes a waiter's key unless the wait succeeded, so that a disconnected client does not block
/// later waiters.
pub(super) struct WaiterKeyGuard {
    client: Option<ConcurrencyClient>,
    key: Bytes,
}

impl WaiterKeyGuard {
    /// Creates a guard that deletes the key when dropped.
    pub(super) fn new(client: &ConcurrencyClient, key: &Bytes) -> Self {
        Self { client: Some(client.clone()), key: key.clone() }
    }

    /// Disarms the guard and keeps the key.
    pub(super) fn disarm(mut self) {
        self.client = None;
    }
}

impl Drop for WaiterKeyGuard {
    fn drop(&mut self) {
        let Some(client) = self.client.take() else { return };
        let key = std::mem::take(&mut self.key);
        tokio::spawn(async move {
            if let Err(status) = client.delete(key).await {
                tracing::debug!(%status, "cannot delete the key of a lock or election waiter; it will expire with \
                     its lease");
            }
        });
    }
}
