//! Keeps the data that a server has to queue for a command small.
//!
//! OpenSSH allows 2 MiB per channel, but copies its whole buffer for each packet that makes it
//! grow. Filling that window costs the host many times more CPU than the transfer itself. So a
//! writer starts with a smaller window of its own, which grows whenever it is what the writer waits
//! for: on a long link, or with a server that confirms data rarely.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::time::{Sleep, sleep};

/// The first limit. OpenSSH confirms nothing until more than 96 KiB are outstanding.
const INITIAL_BYTES: usize = 256 * 1024;

/// The growth of the limit after each [`GROWTH_INTERVAL`] in which nothing could be written.
const GROWTH_BYTES: usize = 128 * 1024;

const GROWTH_INTERVAL: Duration = Duration::from_millis(10);

/// An estimate of the bytes that were written to a channel and have not reached its command.
#[derive(Default)]
pub(super) struct Backlog {
    bytes: usize,
    largest_window: u32,
    writer: Option<Waker>,
}

impl Backlog {
    /// Records that the server has adjusted the channel's window to `size`.
    pub(super) fn record_window(&mut self, size: u32) {
        self.largest_window = self.largest_window.max(size);
        self.bytes = usize::try_from(self.largest_window - size).unwrap_or(0);
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

/// A channel's writer that limits the [`Backlog`].
pub(super) struct PacedWriter<W> {
    inner: W,
    backlog: Arc<Mutex<Backlog>>,
    limit: usize,
    growth: Option<Pin<Box<Sleep>>>,
    /// Whether `inner` has a write in progress, which may hold a lock of the whole connection.
    is_writing: bool,
}

impl<W> PacedWriter<W> {
    pub(super) fn new(inner: W, backlog: Arc<Mutex<Backlog>>) -> Self {
        Self { inner, backlog, limit: INITIAL_BYTES, growth: None, is_writing: false }
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut backlog = self.backlog.lock();
        if backlog.bytes >= self.limit {
            backlog.writer = Some(context.waker().clone());
            let growth = self.growth.get_or_insert_with(|| Box::pin(sleep(GROWTH_INTERVAL)));
            ready!(growth.as_mut().poll(context));
            self.limit = self.limit.saturating_add(GROWTH_BYTES);
        }
        self.growth = None;
        Poll::Ready(())
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for PacedWriter<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.is_writing {
            ready!(self.poll_capacity(context));
        }
        let polled = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.is_writing = polled.is_pending();
        if let Poll::Ready(Ok(length)) = &polled {
            let mut backlog = self.backlog.lock();
            backlog.bytes = backlog.bytes.saturating_add(*length);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn the_limit_grows_only_if_the_server_confirms_nothing() {
        for (confirms, limit) in [(true, INITIAL_BYTES), (false, 8 * GROWTH_BYTES)] {
            let mut writer = PacedWriter::new(Vec::new(), Arc::default());
            for _ in 0..8 {
                writer.write_all(&vec![0; GROWTH_BYTES]).await.unwrap();
                if confirms {
                    writer.backlog.lock().record_window(2 << 20);
                }
            }
            assert_eq!((writer.inner.len(), writer.limit), (8 * GROWTH_BYTES, limit));
        }
    }
}
