//! Buffers outgoing frames: small ones are coalesced, and large ones are written directly.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::wire::WRITE_BYTES;

/// A write buffer for frames.
pub(super) struct Outbox<W> {
    writer: W,
    buffer: BytesMut,
    /// Bytes since the last flush.
    unflushed_bytes: usize,
}

impl<W: AsyncWrite + Unpin> Outbox<W> {
    pub(super) fn new(writer: W) -> Self {
        Self { writer, buffer: BytesMut::new(), unflushed_bytes: 0 }
    }

    /// Adds a frame. Large frames are not copied, because the buffer would keep its enlarged
    /// capacity.
    pub(super) async fn push(&mut self, frame: &Bytes) -> io::Result<()> {
        self.unflushed_bytes += frame.len();
        if frame.len() < WRITE_BYTES {
            self.buffer.extend_from_slice(frame);
            return Ok(());
        }
        self.write_buffer().await?;
        self.writer.write_all(frame).await
    }

    /// Returns whether enough bytes were added to warrant a flush.
    pub(super) fn is_full(&self) -> bool {
        self.unflushed_bytes >= WRITE_BYTES
    }

    /// Sends all added frames and returns their size in bytes.
    pub(super) async fn flush(&mut self) -> io::Result<usize> {
        self.write_buffer().await?;
        self.writer.flush().await?;
        Ok(std::mem::take(&mut self.unflushed_bytes))
    }

    async fn write_buffer(&mut self) -> io::Result<()> {
        self.writer.write_all(&self.buffer).await?;
        self.buffer.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_come_out_in_order_whatever_their_size() {
        let sizes = [3, WRITE_BYTES, 0, 7, WRITE_BYTES - 1, 2 * WRITE_BYTES, 1];
        let frames: Vec<Bytes> =
            (1..).zip(sizes).map(|(byte, size)| vec![byte; size].into()).collect();
        let mut outbox = Outbox::new(Vec::new());
        for frame in &frames[..4] {
            outbox.push(frame).await.unwrap();
        }
        assert!(outbox.is_full());
        assert_eq!(outbox.flush().await.unwrap(), 10 + WRITE_BYTES);
        assert!(!outbox.is_full());
        for frame in &frames[4..] {
            outbox.push(frame).await.unwrap();
        }
        assert_eq!(outbox.flush().await.unwrap(), 3 * WRITE_BYTES);
        assert_eq!(outbox.writer, frames.concat());
        assert!(outbox.buffer.capacity() < 4 * WRITE_BYTES);
    }
}
