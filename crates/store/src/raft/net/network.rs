//! Implements openraft's network traits by sending frames over links. Each peer has one link
//! (connection) per lane, or traffic class: `Urgent` for heartbeats, votes and leadership
//! transfers, `Append` for log entries and `Snapshot` for snapshots.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt};
use openraft::StorageError;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::super::snapshot::SnapshotFile;
use super::super::types::{MemberNode, TypeConfig, Vote};
use super::link::{CallError, CallResult, Link};
use super::links::Links;
use super::messages::{self, AppendResponse, SnapshotHead, TransferRequest, TransferResponse};
use super::traffic::{SnapshotTransfer, TrafficDirection};
use super::wire::{self, Lane, PeerFrameKind, WireError};
use crate::store::types::MemberId;

/// The maximum number of append requests in flight to one peer.
const APPEND_WINDOW: usize = 64;
/// The maximum number of snapshot chunks in flight to one peer.
const SNAPSHOT_WINDOW: usize = 8;
/// The number of snapshot bytes per frame.
const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;
type RpcError = RPCError<TypeConfig>;

/// Makes [`Peer`]s for openraft.
pub(crate) struct PeerFactory(pub(crate) Arc<Links>);

/// openraft's handle on one peer.
pub(crate) struct Peer {
    links: Arc<Links>,
    target: MemberId,
    node: MemberNode,
    append_lane: Lane,
}

impl PeerFactory {
    fn peer(&self, target: MemberId, node: &MemberNode, append_lane: Lane) -> Peer {
        Peer { links: self.0.clone(), target, node: node.clone(), append_lane }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerFactory {
    type Network = Peer;

    async fn new_client(&mut self, target: MemberId, node: &MemberNode) -> Peer {
        self.peer(target, node, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &MemberNode) -> Peer {
        self.peer(target, node, Lane::Urgent)
    }
}

impl Peer {
    fn link(&self, lane: Lane) -> Arc<Link> {
        self.links.get(self.target, &self.node, lane)
    }

    /// Sends a request on the urgent lane and returns the response, both encoded with postcard.
    async fn request<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: PeerFrameKind,
        request: &Q,
    ) -> Result<A, RpcError> {
        let link = self.link(Lane::Urgent);
        let id = link.next_id();
        let frame =
            wire::encode_frame(kind, id, request).map_err(|error| malformed_frame_error(&error))?;
        let body = link.call(id, frame).await.map_err(|error| to_rpc_error(&error))?;
        wire::decode_body(&body).map_err(|error| malformed_frame_error(&error))
    }

    async fn request_vote(
        &self,
        kind: PeerFrameKind,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let response: messages::VoteResponse =
            self.request(kind, &messages::VoteRequest::from(request)).await?;
        Ok(response.into())
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<Vote, SnapshotSendError> {
        let link = self.link(Lane::Snapshot);
        let call = |kind, body: &[u8]| {
            let id = link.next_id();
            await_response(link.send(id, wire::frame_raw(kind, id, body)))
        };
        let file = &snapshot.snapshot;
        let length = file.length()?;
        let head = SnapshotHead { vote, meta: snapshot.meta, length };
        let head = postcard::to_vec(&head).map_err(WireError::Encode)?;
        call(PeerFrameKind::SnapshotBegin, &head).await?;
        let mut in_flight = VecDeque::new();
        let mut offset = 0;
        while offset < length {
            if in_flight.len() == SNAPSHOT_WINDOW
                && let Some(oldest) = in_flight.pop_front()
            {
                await_response(oldest).await?;
            }
            let remaining_bytes = usize::try_from(length - offset).unwrap_or(usize::MAX);
            let chunk = file.read(offset, remaining_bytes.min(SNAPSHOT_CHUNK_BYTES)).await?;
            offset += chunk.len() as u64;
            let id = link.next_id();
            in_flight.push_back(
                link.send(id, wire::frame_raw(PeerFrameKind::SnapshotChunk, id, &chunk)),
            );
        }
        for queued in in_flight {
            await_response(queued).await?;
        }
        let body = call(PeerFrameKind::SnapshotEnd, &[]).await?;
        Ok(wire::decode_body(&body)?)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        append(&self.link(self.append_lane), &rpc).await
    }

    /// Keeps up to [`APPEND_WINDOW`] requests in flight. Frames are sent and responses are yielded
    /// in request order.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let link = self.link(self.append_lane);
        let responses = input.map(move |request| append(&link, &request));
        let responses: BoxStream<'s, _> = Box::pin(responses.buffered(APPEND_WINDOW));
        Box::pin(futures::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(PeerFrameKind::Vote, rpc).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(PeerFrameKind::PreVote, rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let transfer = SnapshotTransfer::start(
            &self.links.context.traffic,
            self.target,
            TrafficDirection::Out,
        );
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => match sent {
                Ok(vote) => {
                    transfer.succeeded();
                    Ok(SnapshotResponse::new(vote))
                }
                Err(error) => Err(error.into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let response: TransferResponse =
            self.request(PeerFrameKind::Transfer, &TransferRequest::from(request)).await?;
        Ok(response.map_err(Into::into))
    }
}

/// A failure to send a snapshot.
#[derive(Debug, thiserror::Error)]
enum SnapshotSendError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl From<SnapshotSendError> for StreamingError<TypeConfig> {
    fn from(error: SnapshotSendError) -> Self {
        match error {
            SnapshotSendError::File(error) => Self::StorageError(StorageError::read_snapshot(
                None,
                openraft::errors::ErrorSource::from_error(&error),
            )),
            SnapshotSendError::Call(error) => to_rpc_error(&error).into(),
            SnapshotSendError::Wire(error) => malformed_frame_error(&error).into(),
        }
    }
}

async fn await_response(queued: oneshot::Receiver<CallResult>) -> CallResult {
    queued.await.unwrap_or(Err(CallError::Lost))
}

/// Queues `request` at once, so that requests leave in the order of the calls.
fn append(
    link: &Link,
    request: &AppendEntriesRequest<TypeConfig>,
) -> impl Future<Output = Result<AppendResult<TypeConfig>, RpcError>> + use<> {
    let (previous, last) = (request.prev_log_id, messages::last_log_id(request));
    let id = link.next_id();
    let queued = wire::append_frame(id, request).map(|frame| link.send(id, frame));
    async move {
        let queued = queued.map_err(|error| malformed_frame_error(&error))?;
        let body = await_response(queued).await.map_err(|error| to_rpc_error(&error))?;
        let response: AppendResponse =
            wire::decode_body(&body).map_err(|error| malformed_frame_error(&error))?;
        response.into_result(previous, last).ok_or_else(|| {
            NetworkError::from_string("the peer reported a conflict before the first log entry")
                .into()
        })
    }
}

/// Converts a call error, so that openraft retries an unreachable peer after a backoff and a lost
/// connection immediately.
fn to_rpc_error(error: &CallError) -> RpcError {
    match error {
        CallError::NotSent(_) | CallError::Failed(_) => {
            Unreachable::from_string(error.to_string()).into()
        }
        CallError::Lost => NetworkError::from_string(error.to_string()).into(),
    }
}

fn malformed_frame_error(error: &WireError) -> RpcError {
    Unreachable::from_string(error.to_string()).into()
}

/// Builds a reply frame.
pub(crate) fn reply_frame<T: Serialize>(id: u64, value: &T) -> Result<Bytes, WireError> {
    wire::encode_frame(PeerFrameKind::Reply, id, value)
}
