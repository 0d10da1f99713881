//! Handles incoming peer connections: the handshake, requests and responses. Each connection
//! carries one lane (traffic class), which the peer names in its handshake. The snapshot lane is
//! served sequentially, and all others concurrently.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::codec::FramedRead;
use tokio_util::either::Either;

use super::super::shared::RaftShared;
use super::super::snapshot::IncomingSnapshot;
use super::identity::PeerContext;
use super::messages::{
    self, AppendResponse, SnapshotHead, TransferRequest, TransferResponse, VoteRequest,
    VoteResponse,
};
use super::network::reply_frame;
use super::outbox::Outbox;
use super::traffic::{SnapshotTransfer, TrafficDirection};
use super::wire::{self, ClusterInfo, Frame, Hello, Lane, PeerFrameKind};
use crate::store::state::State;
use crate::store::types::MemberId;

/// The total timeout for TLS and the peer handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Peers ping every second, so a connection that is silent for this long is dead.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 64;
/// The maximum number of concurrent requests per connection.
const IN_FLIGHT_MAX: usize = 4096;

type Stream = Either<TcpStream, TlsStream<TcpStream>>;
type Frames = FramedRead<ReadHalf<Stream>, tokio_util::codec::LengthDelimitedCodec>;
type ResponseFrameSender = mpsc::Sender<Bytes>;

/// Serves only handshakes until the future is dropped. Members that start at the same time probe
/// each other for a replaced cluster, and must not wait for each other's startup to finish.
pub(crate) async fn serve_handshakes(listener: &TcpListener, context: &PeerContext, state: &State) {
    let acceptor = acceptor(context);
    let mut handshakes = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = accept(listener), if handshakes.len() < HANDSHAKES_MAX => {
                let pending_handshake = handshake(accepted.0, acceptor.as_ref(), context, state);
                handshakes.push(timeout(HANDSHAKE_TIMEOUT, pending_handshake));
            }
            Some(_) = handshakes.next() => {}
        }
    }
}

fn acceptor(context: &PeerContext) -> Option<TlsAcceptor> {
    context.tls.as_ref().map(|tls| TlsAcceptor::from(tls.server.clone()))
}

/// Accepts the next connection.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                // Most likely out of file descriptors: wait for some to be released.
                tracing::warn!(%error, "cannot accept a peer connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves connections until the future is dropped.
pub(crate) async fn serve(listener: TcpListener, shared: Arc<RaftShared>) {
    let acceptor = acceptor(&shared.links.context);
    let handshake_permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = handshake_permits.clone().acquire_owned().await else { return };
        let (tcp, peer) = accept(&listener).await;
        let (acceptor, shared) = (acceptor.clone(), shared.clone());
        connections.spawn(async move {
            let pending_handshake =
                handshake(tcp, acceptor.as_ref(), &shared.links.context, &shared.state);
            let handshake_result = timeout(HANDSHAKE_TIMEOUT, pending_handshake).await;
            drop(permit);
            let result = match handshake_result {
                Ok(Ok(Some((hello, frames, writer)))) => {
                    let (from, traffic) = (hello.from, shared.links.context.traffic.clone());
                    let served = serve_connection(hello, frames, writer, shared).await;
                    served.inspect_err(|_| traffic.receive_failed(from))
                }
                Ok(Ok(None)) => Ok(()),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            };
            if let Err(error) = result {
                log_connection_error(peer, &error);
            }
        });
    }
}

fn log_connection_error(peer: SocketAddr, error: &io::Error) {
    if error.kind() == io::ErrorKind::PermissionDenied {
        tracing::warn!(%peer, %error, "refused a peer");
    } else {
        tracing::debug!(%peer, %error, "a peer's connection ended");
    }
}

/// Performs the handshake and returns the admitted peer, or `None` if the peer only requested
/// cluster info.
async fn handshake(
    tcp: TcpStream,
    acceptor: Option<&TlsAcceptor>,
    context: &PeerContext,
    state: &State,
) -> io::Result<Option<(Hello, Frames, WriteHalf<Stream>)>> {
    tcp.set_nodelay(true)?;
    let (stream, certificates) = match acceptor {
        None => (Either::Left(tcp), None),
        Some(acceptor) => {
            let stream = acceptor.accept(tcp).await?;
            let certificates = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
            (Either::Right(stream), certificates)
        }
    };
    let (reader, mut writer) = tokio::io::split(stream);
    let mut frames = FramedRead::new(reader, wire::codec());
    let frame = next(&mut frames).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    if frame.kind == PeerFrameKind::WhoIsThere {
        let cluster_info = ClusterInfo { cluster: context.cluster, members: state.members() };
        writer.write_all(&reply_frame(frame.id, &cluster_info)?).await?;
        writer.flush().await?;
        return Ok(None);
    }
    if frame.kind != PeerFrameKind::Hello {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the peer did not start with a handshake",
        ));
    }
    let hello: Hello = wire::decode_body(&frame.body)?;
    let admitted = context.admit(&hello, certificates.as_deref());
    let response = match &admitted {
        Ok(welcome) => wire::encode_frame(PeerFrameKind::Welcome, 0, welcome)?,
        Err(refusal) => wire::encode_frame(PeerFrameKind::Refused, 0, refusal)?,
    };
    writer.write_all(&response).await?;
    writer.flush().await?;
    match admitted {
        Ok(_) => Ok(Some((hello, frames, writer))),
        Err(refusal) => Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal)),
    }
}

async fn next(
    frames: &mut FramedRead<impl AsyncRead + Unpin, tokio_util::codec::LengthDelimitedCodec>,
) -> io::Result<Option<Frame>> {
    match timeout(SILENCE_MAX, frames.next()).await {
        Ok(None) => Ok(None),
        Ok(Some(bytes)) => Ok(Some(wire::parse(bytes?)?)),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

async fn serve_connection(
    hello: Hello,
    frames: Frames,
    writer: WriteHalf<Stream>,
    shared: Arc<RaftShared>,
) -> io::Result<()> {
    shared.links.context.peer_connected.notify_waiters();
    let (responses, outgoing) = mpsc::channel(IN_FLIGHT_MAX);
    let traffic = shared.links.context.traffic.clone();
    let serving = async {
        if hello.lane == Lane::Snapshot {
            receive_snapshots(hello.from, frames, &shared, responses).await
        } else {
            serve_requests(hello.from, frames, &shared, responses).await
        }
    };
    tokio::select! {
        result = serving => result,
        result = write(writer, outgoing, |bytes| traffic.sent(hello.from, bytes)) => result,
    }
}

async fn write(
    writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::Receiver<Bytes>,
    on_sent: impl Fn(usize),
) -> io::Result<()> {
    let mut outbox = Outbox::new(writer);
    while let Some(frame) = outgoing.recv().await {
        outbox.push(&frame).await?;
        while !outbox.is_full()
            && let Ok(frame) = outgoing.try_recv()
        {
            outbox.push(&frame).await?;
        }
        on_sent(outbox.flush().await?);
    }
    Ok(())
}

/// Handles requests concurrently. They reach openraft in arrival order, because each request is
/// submitted on its first poll, and first polls happen in that order.
async fn serve_requests(
    from: MemberId,
    mut frames: Frames,
    shared: &Arc<RaftShared>,
    responses: ResponseFrameSender,
) -> io::Result<()> {
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(response) = in_flight.next() => {
                let frame: Bytes = response;
                if responses.send(frame).await.is_err() {
                    return Ok(());
                }
            }
            frame = next(&mut frames), if in_flight.len() < IN_FLIGHT_MAX => {
                let Some(frame) = frame? else { return Ok(()) };
                record_frame(shared, from, &frame)?;
                in_flight.push(handle_request(shared, frame));
            }
        }
    }
}

/// Counts a received frame, and fails if the sender has been removed. The sender must then repeat
/// the handshake, which is refused.
fn record_frame(shared: &RaftShared, from: MemberId, frame: &Frame) -> io::Result<()> {
    shared.links.context.traffic.received(from, frame.length());
    if shared.links.context.is_removed(from) {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the peer was removed from the cluster",
        ));
    }
    Ok(())
}

async fn handle_request(shared: &Arc<RaftShared>, frame: Frame) -> Bytes {
    let id = frame.id;
    match try_handle_request(shared, frame).await {
        Ok(reply) => reply,
        Err(error) => wire::frame_raw(PeerFrameKind::Failed, id, error.to_string().as_bytes()),
    }
}

async fn try_handle_request(
    shared: &Arc<RaftShared>,
    frame: Frame,
) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
    let Frame { kind, id, body } = frame;
    let raft = &shared.raft;
    Ok(match kind {
        PeerFrameKind::Ping => wire::frame_raw(PeerFrameKind::Reply, id, &[]),
        PeerFrameKind::Append => {
            let request = wire::read_append(body)?;
            shared.contact.record(request.vote.leader_id.term, Instant::now());
            let last = messages::last_log_id(&request);
            reply_frame(id, &AppendResponse::new(&raft.append_entries(request).await?, last))?
        }
        PeerFrameKind::Vote | PeerFrameKind::PreVote => {
            let own = raft.with_raft_state(|state| *state.vote_ref()).await?;
            let request = wire::decode_body::<VoteRequest>(&body)?.received_by(own);
            let response = match kind {
                PeerFrameKind::Vote => raft.vote(request).await?,
                _ => raft.pre_vote(request).await?,
            };
            reply_frame(id, &VoteResponse::from(response))?
        }
        PeerFrameKind::Transfer => {
            let request = wire::decode_body::<TransferRequest>(&body)?.into();
            let response = raft.handle_transfer_leader(request).await?;
            reply_frame::<TransferResponse>(id, &response.map_err(Into::into))?
        }
        PeerFrameKind::Propose => reply_frame(id, &shared.serve_propose(body).await)?,
        PeerFrameKind::Call => {
            reply_frame(id, &shared.serve_call(wire::decode_body(&body)?).await)?
        }
        other => {
            return Err(format!("{other:?} is not a valid request on this peer connection").into());
        }
    })
}

/// Receives snapshots sequentially, each as a header, chunks and an end frame.
async fn receive_snapshots(
    from: MemberId,
    mut frames: Frames,
    shared: &Arc<RaftShared>,
    responses: ResponseFrameSender,
) -> io::Result<()> {
    let mut receiving = None;
    while let Some(frame) = next(&mut frames).await? {
        record_frame(shared, from, &frame)?;
        let id = frame.id;
        let frame = match receive_snapshot_frame(shared, from, &mut receiving, frame).await {
            Ok(frame) => frame,
            Err(error) => {
                tracing::warn!(%error, "cannot receive a snapshot from a peer");
                receiving = None;
                wire::frame_raw(PeerFrameKind::Failed, id, error.to_string().as_bytes())
            }
        };
        if responses.send(frame).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

async fn receive_snapshot_frame(
    shared: &Arc<RaftShared>,
    from: MemberId,
    receiving: &mut Option<(SnapshotHead, IncomingSnapshot, SnapshotTransfer)>,
    frame: Frame,
) -> io::Result<Bytes> {
    let no_transfer_error =
        || io::Error::new(io::ErrorKind::InvalidData, "no snapshot transfer is in progress");
    match frame.kind {
        PeerFrameKind::Ping => {}
        PeerFrameKind::SnapshotBegin => {
            let head: SnapshotHead = wire::decode_body(&frame.body)?;
            let file = shared.snapshots.receive(head.length).await?;
            let transfer =
                SnapshotTransfer::start(&shared.links.context.traffic, from, TrafficDirection::In);
            *receiving = Some((head, file, transfer));
        }
        PeerFrameKind::SnapshotChunk => {
            let (_, file, _) = receiving.as_mut().ok_or_else(no_transfer_error)?;
            file.write(&frame.body).await?;
        }
        PeerFrameKind::SnapshotEnd => {
            let (head, file, transfer) = receiving.take().ok_or_else(no_transfer_error)?;
            let file = file.finish(&shared.snapshots, head.meta.clone()).await?;
            let snapshot = openraft::Snapshot { meta: head.meta, snapshot: file };
            let installed = shared.raft.install_full_snapshot(head.vote, snapshot).await;
            let response = installed.map_err(io::Error::other)?;
            transfer.succeeded();
            return Ok(reply_frame(frame.id, &response.vote)?);
        }
        _ => return Err(no_transfer_error()),
    }
    Ok(wire::frame_raw(PeerFrameKind::Reply, frame.id, &[]))
}
