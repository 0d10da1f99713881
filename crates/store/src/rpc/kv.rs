//! The KV service: range reads, puts, deletes, transactions and compaction.
//!
//! `barrier` waits until a local read is linearizable, and serializable requests skip it.
//! `propose_growth` proposes a write that may grow the store, and rejects it if the quota is
//! exceeded or the disk is full.

use futures::stream::{self, BoxStream, StreamExt as _};
use tonic::{Code, Request, Response, Status};

use super::caller::{Credentials, with_caller};
use super::errors::ApiError;
use super::member::{Member, ServedBy};
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use super::{check, convert};
use crate::store::state::{RangeChunk, RangeCursor};
use crate::store::types::{Caller, Command, RangeQuery, RangeResult, Reply, SortTarget};

/// The number of compacted versions that a physical compaction frees before yielding to other
/// tasks.
const TRIM_STEP: usize = 1000;

/// The KV service of a member.
#[derive(Clone)]
pub(crate) struct KvService(pub(crate) Member);

impl KvService {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<pb::RangeResponse, ApiError> {
        let serializable = request.get_ref().serializable;
        let served_by = if serializable { ServedBy::All } else { ServedBy::Voters };
        self.0.admit(request.metadata(), served_by)?;
        let credentials = Credentials::from_request(&request);
        let request = request.into_inner();
        check::range(&request)?;
        if !serializable {
            self.0.barrier().await?;
        }
        let caller = self.0.caller_with(&credentials).await?;
        let query = convert::range(request);
        self.0.permit(|auth, _| auth.permit_read(caller.as_ref(), &query.range))?;
        let result = self.0.metrics.requests.time_range(|| self.0.state.range(&query))?;
        self.0.check_auth_revision(caller.as_ref())?;
        let header = Some(self.0.header(result.revision));
        Ok(convert::range_response(result, header))
    }

    /// Starts reading a range that is streamed in chunks.
    async fn start_range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<RangeStreamer, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let credentials = Credentials::from_request(&request);
        let request = request.into_inner();
        check::range_stream(&request)?;
        if !request.serializable {
            self.0.barrier().await?;
        }
        let caller = self.0.caller_with(&credentials).await?;
        let query = convert::range(request);
        self.0.permit(|auth, _| auth.permit_read(caller.as_ref(), &query.range))?;
        let query = RangeQuery { target: SortTarget::Key, ..query };
        let cursor = self.0.state.range_cursor(query)?;
        Ok(RangeStreamer { member: self.0.clone(), caller, cursor })
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<pb::PutResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let request = request.into_inner();
        check::put(&request)?;
        check::size(&request, self.0.settings.limits.request_bytes)?;
        let command = with_caller(caller, Command::Put(convert::put(&request)));
        drop(request);
        let Reply::Put(outcome) = self.0.propose_growth(command).await? else {
            return Err(ApiError::MISMATCH);
        };
        Ok(pb::PutResponse {
            header: Some(self.0.header(outcome.revision)),
            prev_kv: outcome.prev_kv.map(convert::key_value),
        })
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let caller = self.0.caller(&request).await?;
        let request = request.into_inner();
        check::delete(&request)?;
        check::size(&request, self.0.settings.limits.request_bytes)?;
        let command = with_caller(caller, Command::DeleteRange(convert::delete(request)));
        let Reply::Delete(outcome) = self.0.propose(command).await? else {
            return Err(ApiError::MISMATCH);
        };
        let header = Some(self.0.header(outcome.revision));
        Ok(convert::delete_response(outcome, header))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<pb::TxnResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        let credentials = Credentials::from_request(&request);
        let request = request.into_inner();
        check::txn(&request, self.0.settings.limits.txn_ops)?;
        let outcome = if check::is_read_only(&request) {
            if !check::is_serializable(&request) {
                self.0.barrier().await?;
            }
            let caller = self.0.caller_with(&credentials).await?;
            let txn = convert::txn(request)?;
            self.0.permit(|auth, leases| auth.permit_txn(caller.as_ref(), &txn, leases))?;
            let outcome = self.0.state.txn_read(&txn)?;
            self.0.check_auth_revision(caller.as_ref())?;
            outcome
        } else {
            check::size(&request, self.0.settings.limits.request_bytes)?;
            let caller = self.0.caller_with(&credentials).await?;
            let command = with_caller(caller, Command::Txn(convert::txn(request)?));
            match self.0.propose_growth(command).await? {
                Reply::Txn(outcome) => outcome,
                _ => return Err(ApiError::MISMATCH),
            }
        };
        let header = Some(self.0.header(outcome.revision));
        Ok(convert::txn_response(outcome, header))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<pb::CompactionResponse, ApiError> {
        self.0.admit(request.metadata(), ServedBy::Voters)?;
        self.0.permit_authenticated(self.0.caller(&request).await?.as_ref())?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        self.0.propose(Command::Compact { revision }).await?;
        while physical && self.0.state.trim(TRIM_STEP) {
            tokio::task::yield_now().await;
        }
        Ok(pb::CompactionResponse { header: Some(self.0.current_header()) })
    }
}

/// The state of a streamed range response.
struct RangeStreamer {
    member: Member,
    caller: Option<Caller>,
    cursor: RangeCursor,
}

impl RangeStreamer {
    /// Returns the next message. Only the last has a header and a count; merged, the messages equal
    /// the `Range` response.
    fn next(&mut self) -> Result<Option<pb::RangeStreamResponse>, ApiError> {
        self.member.check_auth_revision(self.caller.as_ref())?;
        let response = match self.cursor.next_part()? {
            None => return Ok(None),
            Some(RangeChunk::Pairs(kvs)) => {
                convert::range_response(RangeResult { kvs, ..RangeResult::default() }, None)
            }
            Some(RangeChunk::Last(result)) => {
                let header = Some(self.member.header(result.revision));
                convert::range_response(result, header)
            }
        };
        Ok(Some(pb::RangeStreamResponse { range_response: Some(response) }))
    }

    /// Returns the next message and updates the metrics, or returns `None` at the end. An error
    /// ends the stream.
    fn send(&mut self) -> Option<Result<pb::RangeStreamResponse, Status>> {
        let next = self.next();
        let metrics = &self.member.metrics;
        match next {
            Ok(Some(message)) => {
                metrics.message_sent(Rpc::RangeStream);
                Some(Ok(message))
            }
            Ok(None) => {
                metrics.handled(Rpc::RangeStream, Code::Ok);
                None
            }
            Err(error) => {
                metrics.handled(Rpc::RangeStream, error.0);
                Some(Err(error.into()))
            }
        }
    }
}

#[tonic::async_trait]
impl pb::kv_server::Kv for KvService {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        self.0.respond(Rpc::Range, self.range(request).await)
    }

    type RangeStreamStream = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let streamer = self.start_range_stream(request).await.inspect_err(|error| {
            self.0.metrics.handled(Rpc::RangeStream, error.0);
        })?;
        let messages = stream::unfold(Some(streamer), |streamer| async move {
            let mut streamer = streamer?;
            let message = streamer.send()?;
            let next_state = message.is_ok().then_some(streamer);
            Some((message, next_state))
        });
        Ok(Response::new(messages.boxed()))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        self.0.respond(Rpc::Put, self.put(request).await)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.0.respond(Rpc::DeleteRange, self.delete_range(request).await)
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        self.0.respond(Rpc::Txn, self.txn(request).await)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.0.respond(Rpc::Compact, self.compact(request).await)
    }
}
