//! Skips the plain text that a server or proxy sends before the SSH protocol starts, of which the SSH
//! library accepts less than OpenSSH. If nothing else follows, that text explains the rejection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// The maximum number of bytes to capture.
const BYTES_MAX: usize = 256;

/// The most text that OpenSSH skips: 1024 lines of 8 KiB.
const SKIPPED_BYTES_MAX: usize = 8 * 1024 * 1024;

const VERSION_PREFIX: &[u8] = b"SSH-";

/// The first bytes that a server sent, until it sends its version.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerBanner(Arc<Mutex<Vec<u8>>>, Arc<Notify>);

impl ServerBanner {
    /// Waits for the server's first bytes.
    pub(super) async fn arrived(&self) {
        self.1.notified().await;
    }

    /// Returns the line that the server sent instead of the SSH version line, if any.
    pub(super) fn rejection_text(&self) -> Option<String> {
        let captured = self.0.lock();
        let text = String::from_utf8_lossy(&captured);
        let line = text.lines().next()?;
        // Strip control characters, because this text reaches the user's terminal.
        let line: String = line.chars().filter(|c| !c.is_control()).collect();
        (!line.trim().is_empty()).then(|| line.trim().to_owned())
    }
}

/// A stream that starts at the server's version.
pub(super) struct RecordingStream<S> {
    stream: S,
    greeting: ServerBanner,
    /// The bytes that were read and not skipped, from the start of a line.
    pending: Vec<u8>,
    /// The number of bytes read so far, or `None` once the version has begun.
    preamble_length: Option<usize>,
}

impl<S> RecordingStream<S> {
    pub(super) fn new(stream: S, greeting: ServerBanner) -> Self {
        Self { stream, greeting, pending: Vec::new(), preamble_length: Some(0) }
    }

    fn skip_lines(&mut self, bytes: &[u8]) {
        self.greeting.1.notify_one();
        let mut captured = self.greeting.0.lock();
        captured.extend(bytes);
        captured.truncate(BYTES_MAX);
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.pending.extend(part);
            if self.pending.starts_with(VERSION_PREFIX) {
                self.preamble_length = None;
                captured.clear();
            } else if part.ends_with(b"\n") {
                self.pending.clear();
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while let Some(length) = self.preamble_length {
            let mut chunk = [0; 1024];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut chunk))?;
            if chunk.filled().is_empty() || length > SKIPPED_BYTES_MAX {
                return Poll::Ready(Ok(()));
            }
            self.preamble_length = Some(length + chunk.filled().len());
            self.skip_lines(chunk.filled());
        }
        if self.pending.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = self.pending.len().min(buffer.remaining());
        buffer.put_slice(self.pending.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RecordingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
