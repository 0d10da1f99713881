//! An outgoing connection to a peer, opened on demand and reopened when it breaks.
//!
//! Requests are numbered, and responses can arrive in any order. A request that was never sent is
//! distinguished from one whose response was lost, because only the former is safe to retry.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::select_ok;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::codec::FramedRead;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use super::super::types::MemberNode;
use super::identity::{PeerContext, PeerTls};
use super::outbox::Outbox;
use super::wire::{
    self, ClusterInfo, Frame, HandshakeRefusal, Lane, PeerFrameKind, VERSION, Welcome,
};
use crate::store::types::MemberId;
use crate::timer::{aligned_interval, aligned_sleep};

/// The total timeout for connecting, TLS and the peer handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time a starting member waits for a peer's response.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The ping interval on an open connection. A response proves that the peer is alive.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is closed if nothing is received for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The request ID of keep-alive pings, which have no waiter. Other requests are numbered from 1.
const PING_ID: u64 = 0;
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The reason why a request got no response.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was never sent.
    #[error("{0}")]
    NotSent(Arc<str>),
    /// The request was sent, but may not have arrived.
    #[error("the connection was lost before the response arrived")]
    Lost,
    /// The peer failed to handle the request.
    #[error("{0}")]
    Failed(String),
}

/// The body of a peer's response, or the error.
pub(crate) type CallResult = Result<Bytes, CallError>;

struct QueuedCall {
    id: u64,
    frame: Bytes,
    response_sender: oneshot::Sender<CallResult>,
}

/// A handle on the connection; dropping it closes the connection.
pub(crate) struct Link {
    calls: mpsc::UnboundedSender<QueuedCall>,
    next_id: AtomicU64,
    node: MemberNode,
    _task: AbortOnDropHandle<()>,
}

impl Link {
    /// Creates a link that connects on first use. `lane` is the traffic class that it carries; each
    /// class has its own connection.
    pub(crate) fn new(
        context: Arc<PeerContext>,
        target: MemberId,
        node: &MemberNode,
        lane: Lane,
    ) -> Self {
        let (calls, receiver) = mpsc::unbounded_channel();
        let dialer = Dialer { context, target, addresses: node.addresses.clone(), lane };
        let task = tokio::spawn(async move { dialer.run(receiver).await });
        Self {
            calls,
            next_id: AtomicU64::new(1),
            node: node.clone(),
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Returns whether the link uses the current addresses of `node`.
    pub(crate) fn has_addresses_of(&self, node: &MemberNode) -> bool {
        self.node.addresses == node.addresses
    }

    /// Allocates a request ID.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Queues a frame built with an ID from [`Self::next_id`]. Frames are sent in call order. The
    /// receiver fails only if the link was dropped.
    pub(crate) fn send(&self, id: u64, frame: Bytes) -> oneshot::Receiver<CallResult> {
        let (response_sender, response) = oneshot::channel();
        if let Err(unsent) = self.calls.send(QueuedCall { id, frame, response_sender }) {
            let _ = unsent
                .0
                .response_sender
                .send(Err(CallError::NotSent("the connection to the peer is closed".into())));
        }
        response
    }

    /// Sends a frame and waits for the response.
    pub(crate) async fn call(&self, id: u64, frame: Bytes) -> CallResult {
        self.send(id, frame).await.unwrap_or(Err(CallError::Lost))
    }

    /// Pings the member.
    pub(crate) async fn ping(&self) -> CallResult {
        let id = self.next_id();
        self.call(id, wire::frame_raw(PeerFrameKind::Ping, id, &[])).await
    }

    /// Makes sure that the connection is open or being opened.
    pub(crate) fn ensure_connected(&self) {
        let id = self.next_id();
        drop(self.send(id, wire::frame_raw(PeerFrameKind::Ping, id, &[])));
    }
}

/// The connection parameters of a link's task.
struct Dialer {
    context: Arc<PeerContext>,
    target: MemberId,
    addresses: Vec<String>,
    lane: Lane,
}

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

impl Dialer {
    async fn run(self, mut calls: mpsc::UnboundedReceiver<QueuedCall>) {
        let mut backoff = BACKOFF_MIN;
        while let Some(first) = calls.recv().await {
            match self.connect().await {
                Ok(stream) => {
                    backoff = BACKOFF_MIN;
                    let error = self.drive(stream, first, &mut calls).await;
                    tracing::debug!(peer = self.target, lane = ?self.lane, %error, "lost the connection to a peer");
                }
                Err(error) => {
                    tracing::debug!(peer = self.target, lane = ?self.lane, %error, "cannot connect to peer");
                    let reason: Arc<str> =
                        format!("member {:x} cannot be reached: {error}", self.target).into();
                    let refuse = |call: QueuedCall| {
                        self.context.traffic.send_failed(self.target);
                        let _ = call.response_sender.send(Err(CallError::NotSent(reason.clone())));
                    };
                    refuse(first);
                    let wait = timeout(backoff, self.context.peer_connected.notified());
                    tokio::pin!(wait);
                    loop {
                        tokio::select! {
                            _ = &mut wait => break,
                            call = calls.recv() => match call {
                                Some(call) => refuse(call),
                                None => return,
                            },
                        }
                    }
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
        }
    }

    /// Connects to the recorded addresses and, at the same time, to those that the member may have
    /// moved to. The handshake succeeds only where it is.
    async fn connect(&self) -> io::Result<Stream> {
        let roster = self.context.roster.load_full();
        let lookup = self.context.locate.as_ref().zip(roster.nodes.get(&self.target));
        let mut others = lookup.map_or_else(Vec::new, |(locate, node)| locate(&node.name));
        others.retain(|address| !self.addresses.contains(address));
        let mut attempts = vec![Box::pin(self.connect_in_order(&self.addresses))];
        for address in others.chunks(1) {
            attempts.push(Box::pin(self.connect_in_order(address)));
        }
        Ok(select_ok(attempts).await?.0)
    }

    async fn connect_in_order(&self, addresses: &[String]) -> io::Result<Stream> {
        let mut last_error =
            io::Error::new(io::ErrorKind::AddrNotAvailable, "the member has no peer address");
        for address in addresses {
            match timeout(CONNECT_TIMEOUT, self.connect_to(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => {
                    last_error = io::Error::new(error.kind(), format!("{address}: {error}"));
                }
                Err(_) => {
                    last_error =
                        io::Error::new(io::ErrorKind::TimedOut, format!("{address}: timed out"));
                }
            }
        }
        Err(last_error)
    }

    async fn connect_to(&self, address: &str) -> io::Result<Stream> {
        let mut stream = open(address, self.context.tls.as_ref()).await?;
        let hello = self.context.hello(self.target, self.lane);
        stream.write_all(&wire::encode_frame(PeerFrameKind::Hello, 0, &hello)?).await?;
        stream.flush().await?;
        let mut frames = FramedRead::new(&mut stream, wire::codec());
        let bytes = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        if !frames.read_buffer().is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the peer sent unexpected data after the handshake",
            ));
        }
        self.check_handshake(&wire::parse(bytes)?, &stream)?;
        Ok(stream)
    }

    /// Checks the peer's handshake response.
    fn check_handshake(&self, frame: &Frame, stream: &Stream) -> io::Result<()> {
        let denied =
            |refusal: HandshakeRefusal| io::Error::new(io::ErrorKind::PermissionDenied, refusal);
        match frame.kind {
            PeerFrameKind::Welcome => {
                let welcome: Welcome = wire::decode_body(&frame.body)?;
                let certificates = match stream {
                    Either::Left(_) => None,
                    Either::Right(tls) => tls.get_ref().1.peer_certificates(),
                };
                self.context.accept(self.target, &welcome, certificates).map_err(denied)
            }
            PeerFrameKind::Refused => {
                let refusal: HandshakeRefusal = wire::decode_body(&frame.body)?;
                if refusal == HandshakeRefusal::Removed && !self.context.removed.send_replace(true)
                {
                    tracing::warn!(peer = self.target, "this member was removed from the cluster");
                }
                if let HandshakeRefusal::Superseded(by) = refusal {
                    self.context.superseded.send_replace(Some(by));
                }
                Err(denied(refusal))
            }
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unexpected handshake response from the peer",
            )),
        }
    }
}

/// Opens a connection to a peer's `host:port`, without the peer handshake.
async fn open(address: &str, tls: Option<&PeerTls>) -> io::Result<Stream> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Either::Left(tcp)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let connector = TlsConnector::from(tls.client.clone());
    Ok(Either::Right(connector.connect(name, tcp).await?))
}

/// Queries the peer at `host:port` for its cluster ID and members.
pub async fn fetch_cluster_info(address: &str, tls: Option<&PeerTls>) -> io::Result<ClusterInfo> {
    let request = async {
        let mut stream = open(address, tls).await?;
        stream.write_all(&wire::encode_frame(PeerFrameKind::WhoIsThere, 0, &VERSION)?).await?;
        stream.flush().await?;
        let mut frames = FramedRead::new(&mut stream, wire::codec());
        let bytes = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        let frame = wire::parse(bytes)?;
        match frame.kind {
            PeerFrameKind::Reply => Ok(wire::decode_body(&frame.body)?),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unexpected response to the cluster info request",
            )),
        }
    };
    timeout(CONNECT_TIMEOUT, request).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

/// Checks with the peers, before this member participates in Raft, whether its cluster has been
/// replaced. Peers that do not respond within [`PROBE_TIMEOUT`] are ignored.
pub(crate) async fn probe(context: &Arc<PeerContext>, peers: Vec<(MemberId, Vec<String>)>) {
    let probes = peers.into_iter().map(|(target, addresses)| {
        let dialer = Dialer { context: context.clone(), target, addresses, lane: Lane::Urgent };
        async move { drop(timeout(PROBE_TIMEOUT, dialer.connect()).await) }
    });
    futures::future::join_all(probes).await;
}

/// Returns whether the member `target` itself answers at each of `addresses`.
pub(crate) async fn answers_at(
    context: &Arc<PeerContext>,
    target: MemberId,
    addresses: &[String],
) -> bool {
    let dialer =
        Dialer { context: context.clone(), target, addresses: Vec::new(), lane: Lane::Urgent };
    for address in addresses.chunks(1) {
        if dialer.connect_in_order(address).await.is_err() {
            return false;
        }
    }
    true
}

/// The requests that await a response, and the send time of the outstanding ping.
#[derive(Default)]
struct PendingCalls {
    response_senders: Mutex<HashMap<u64, oneshot::Sender<CallResult>>>,
    ping_sent_at: Mutex<Option<Instant>>,
}

impl Dialer {
    /// Runs a connection until it breaks or the link is dropped, and returns the reason.
    async fn drive(
        &self,
        stream: Stream,
        first: QueuedCall,
        calls: &mut mpsc::UnboundedReceiver<QueuedCall>,
    ) -> io::Error {
        let traffic = &*self.context.traffic;
        let _presence = (self.lane == Lane::Urgent).then(|| ConnectedGuard::new(self));
        let (reader, writer) = tokio::io::split(stream);
        let pending = PendingCalls::default();
        let opened = Instant::now();
        let last_received_ms = AtomicU64::new(0);
        let elapsed = || u64::try_from(opened.elapsed().as_millis()).unwrap_or(u64::MAX);
        let on_frame = |bytes: usize| {
            traffic.received(self.target, bytes);
            last_received_ms.store(elapsed(), Ordering::Relaxed);
        };
        let on_ping = |round_trip_time: Duration| {
            if self.lane == Lane::Urgent {
                traffic.round_trip(self.target, round_trip_time);
            }
        };
        let result = tokio::select! {
            result = read(reader, &pending, on_frame, on_ping) => result,
            result = write(writer, self.lane, first, calls, &pending, |n| traffic.sent(self.target, n)) => result,
            () = wait_for_silence(|| elapsed().saturating_sub(last_received_ms.load(Ordering::Relaxed))) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped responding"))
            }
        };
        for (_, response_sender) in pending.response_senders.into_inner() {
            traffic.send_failed(self.target);
            let _ = response_sender.send(Err(CallError::Lost));
        }
        result.err().unwrap_or_else(|| {
            io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
        })
    }
}

/// A guard that reports a peer as connected until it is dropped.
struct ConnectedGuard<'a>(&'a Dialer);

impl<'a> ConnectedGuard<'a> {
    fn new(dialer: &'a Dialer) -> Self {
        dialer.context.traffic.connected(dialer.target);
        Self(dialer)
    }
}

impl Drop for ConnectedGuard<'_> {
    fn drop(&mut self) {
        self.0.context.traffic.disconnected(self.0.target);
    }
}

async fn read(
    reader: impl AsyncRead + Unpin,
    pending: &PendingCalls,
    on_frame: impl Fn(usize),
    on_ping: impl Fn(Duration),
) -> io::Result<()> {
    let mut frames = FramedRead::new(reader, wire::codec());
    while let Some(bytes) = frames.next().await {
        let frame = wire::parse(bytes?)?;
        on_frame(frame.length());
        if frame.id == PING_ID {
            if let Some(sent_at) = pending.ping_sent_at.lock().take() {
                on_ping(sent_at.elapsed());
            }
            continue;
        }
        let Some(response_sender) = pending.response_senders.lock().remove(&frame.id) else {
            continue;
        };
        let response = match frame.kind {
            PeerFrameKind::Reply => Ok(frame.body),
            PeerFrameKind::Failed => {
                Err(CallError::Failed(String::from_utf8_lossy(&frame.body).into_owned()))
            }
            _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "expected a reply frame")),
        };
        let _ = response_sender.send(response);
    }
    Ok(())
}

async fn write(
    writer: impl AsyncWrite + Unpin,
    lane: Lane,
    first: QueuedCall,
    calls: &mut mpsc::UnboundedReceiver<QueuedCall>,
    pending: &PendingCalls,
    on_sent: impl Fn(usize),
) -> io::Result<()> {
    let mut ping = aligned_interval(PING_INTERVAL);
    let mut next = Some(first);
    let mut outbox = Outbox::new(writer);
    loop {
        if next.is_none() {
            tokio::select! {
                call = calls.recv() => next = call,
                _ = ping.tick() => {
                    let frame = wire::frame_raw(PeerFrameKind::Ping, PING_ID, &[]);
                    pending.ping_sent_at.lock().get_or_insert_with(Instant::now);
                    outbox.push(&frame).await?;
                    on_sent(outbox.flush().await?);
                    continue;
                }
            }
        }
        let Some(call) = next.take() else { return Ok(()) };
        pending.response_senders.lock().insert(call.id, call.response_sender);
        outbox.push(&call.frame).await?;
        if lane == Lane::Client && calls.is_empty() {
            // Each request wakes this task ahead of the other ready ones. Let them queue their
            // requests too, so that all share one write.
            tokio::task::yield_now().await;
        }
        next = calls.try_recv().ok();
        if next.is_none() || outbox.is_full() {
            on_sent(outbox.flush().await?);
        }
    }
}

/// Completes when the peer has been silent for too long.
async fn wait_for_silence(silence: impl Fn() -> u64) {
    let limit = u64::try_from(SILENCE_MAX.as_millis()).unwrap_or(u64::MAX);
    while silence() < limit {
        aligned_sleep(PING_INTERVAL / 2).await;
    }
}
