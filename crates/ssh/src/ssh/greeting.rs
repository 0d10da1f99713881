//! Captures the plain text that a server sends before the SSH protocol starts, as OpenSSH does when
//! it rejects a client. The SSH library skips that text.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum number of bytes to capture.
const BYTES_MAX: usize = 256;

/// The first bytes that a server sent.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerBanner(Arc<Mutex<Vec<u8>>>);

impl ServerBanner {
    /// Returns the line that the server sent instead of the SSH version line, if any.
    pub(super) fn rejection_text(&self) -> Option<String> {
        let captured = self.0.lock();
        let text = String::from_utf8_lossy(&captured);
        let line = text.lines().next().filter(|line| !line.starts_with("SSH-"))?;
        // Strip control characters, because this text reaches the user's terminal.
        let line: String = line.chars().filter(|c| !c.is_control()).collect();
        (!line.trim().is_empty()).then(|| line.trim().to_owned())
    }
}

/// A stream wrapper that records the first bytes read.
pub(super) struct RecordingStream<S> {
    pub(super) stream: S,
    pub(super) greeting: ServerBanner,
}

impl<S: AsyncRead + Unpin> AsyncRead for RecordingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let previous_len = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        let mut captured = self.greeting.0.lock();
        let new_bytes = buffer.filled().get(previous_len..).unwrap_or_default();
        let remaining = BYTES_MAX.saturating_sub(captured.len());
        captured.extend(new_bytes.iter().take(remaining));
        polled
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
