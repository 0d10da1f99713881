//! A wrapper for client connections that limits the ping rate (see `pings`).
//!
//! The HTTP/2 library responds to pings without notifying the application, so this wrapper inspects
//! the frame headers on the connection. It ignores gRPC and frame payloads.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::frames::{FrameScanner, PREFACE};
use super::pings::PingPolicy;

/// The time a disconnected client has to read the GOAWAY frame and close.
const GOAWAY_GRACE: Duration = Duration::from_secs(1);

/// The protocol state of a connection.
#[derive(Debug)]
enum ConnectionPhase {
    /// This many bytes of the HTTP/2 preface have arrived.
    Preface(usize),
    /// The connection uses HTTP/1.
    Http1,
    /// The connection uses HTTP/2.
    Http2,
    /// GOAWAY was sent. Input is discarded until the client closes, because closing earlier could
    /// prevent it from reading the frame.
    Closing(Pin<Box<Sleep>>),
}

/// A client connection with a limit on the ping rate.
#[derive(Debug)]
pub(super) struct PingLimitedStream<S> {
    stream: S,
    phase: ConnectionPhase,
    incoming: FrameScanner,
    outgoing: FrameScanner,
    policy: PingPolicy,
}

impl<S> PingLimitedStream<S> {
    /// Wraps `stream`. `interval` is the minimum time between pings from a client with an active
    /// call.
    pub(super) fn new(stream: S, interval: Duration) -> Self {
        Self {
            stream,
            phase: ConnectionPhase::Preface(0),
            incoming: FrameScanner::default(),
            outgoing: FrameScanner::default(),
            policy: PingPolicy::new(interval),
        }
    }

    /// Inspects received bytes and returns whether to disconnect the client.
    fn inspect_incoming(&mut self, mut bytes: &[u8]) -> bool {
        if let ConnectionPhase::Preface(seen) = self.phase {
            let expected = PREFACE.get(seen..).unwrap_or_default();
            let length = expected.len().min(bytes.len());
            if expected.get(..length) != bytes.get(..length) {
                self.phase = ConnectionPhase::Http1;
            } else if length < expected.len() {
                self.phase = ConnectionPhase::Preface(seen + length);
            } else {
                self.phase = ConnectionPhase::Http2;
                bytes = bytes.get(length..).unwrap_or_default();
            }
        }
        let mut disconnect = false;
        if matches!(self.phase, ConnectionPhase::Http2) {
            let policy = &mut self.policy;
            self.incoming.feed(bytes, |head| disconnect |= policy.received(head, Instant::now));
        }
        disconnect
    }

    /// Inspects bytes sent to the client.
    fn inspect_outgoing(&mut self, bytes: &[u8]) {
        if matches!(self.phase, ConnectionPhase::Http1) {
            return;
        }
        let policy = &mut self.policy;
        self.outgoing.feed(bytes, |head| policy.sent(head));
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> PingLimitedStream<S> {
    /// Sends GOAWAY, if possible at a frame boundary and without blocking, and shuts down the write
    /// side.
    fn send_goaway(&mut self, cx: &mut Context<'_>) {
        self.phase = ConnectionPhase::Closing(Box::pin(tokio::time::sleep(GOAWAY_GRACE)));
        if self.outgoing.at_boundary() {
            let stream = Pin::new(&mut self.stream);
            if let Poll::Ready(Ok(_)) = stream.poll_write(cx, &self.policy.goaway_frame()) {
                let _ = Pin::new(&mut self.stream).poll_flush(cx);
            }
        }
        let _ = Pin::new(&mut self.stream).poll_shutdown(cx);
    }
}

fn too_many_pings() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the client pings too often")
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for PingLimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let previous_len = buffer.filled().len();
        loop {
            if let ConnectionPhase::Closing(grace_timer) = &mut this.phase
                && grace_timer.as_mut().poll(cx).is_ready()
            {
                return Poll::Ready(Err(too_many_pings()));
            }
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = buffer.filled().get(previous_len..).unwrap_or_default();
            if matches!(this.phase, ConnectionPhase::Closing(_)) {
                if read.is_empty() {
                    return Poll::Ready(Err(too_many_pings()));
                }
            } else if this.inspect_incoming(read) {
                this.send_goaway(cx);
            } else {
                return Poll::Ready(Ok(()));
            }
            buffer.set_filled(previous_len);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for PingLimitedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if matches!(self.phase, ConnectionPhase::Closing(_)) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.inspect_outgoing(bytes.get(..written).unwrap_or_default());
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if matches!(self.phase, ConnectionPhase::Closing(_)) {
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices))?;
        let mut remaining = written;
        for slice in slices {
            let part = slice.get(..remaining.min(slice.len())).unwrap_or_default();
            remaining -= part.len();
            self.inspect_outgoing(part);
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(self.phase, ConnectionPhase::Closing(_)) {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
