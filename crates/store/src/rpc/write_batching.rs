//! Sends everything that an HTTP/2 connection writes during one poll with one system call.
//!
//! The HTTP/2 library flushes after every DATA frame of more than 256 bytes, so a response with a
//! value takes two writes, each with its own TCP segment and TLS record. [`BatchedStream`] collects
//! the bytes instead, and [`WriteBatcher::drive`] sends them before the task goes to sleep.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The number of collected bytes at which a write first waits until they are sent.
const BATCH_BYTES: usize = 32 * 1024;

/// Wraps `stream`. The connection that uses the returned stream must run in
/// [`WriteBatcher::drive`].
pub(super) fn batch_writes<S>(stream: S) -> (BatchedStream<S>, WriteBatcher<S>) {
    let batch = WriteBatch { stream, unsent: BytesMut::new(), is_http2: None, needs_flush: false };
    let batch = Arc::new(Mutex::new(batch));
    (BatchedStream(batch.clone()), WriteBatcher(batch))
}

/// A stream and the bytes collected for it.
struct WriteBatch<S> {
    stream: S,
    unsent: BytesMut,
    /// The protocol, known from the first write. HTTP/1 is not batched, because a WebSocket takes
    /// the stream to another task.
    is_http2: Option<bool>,
    /// Whether anything was collected since the stream was last flushed.
    needs_flush: bool,
}

impl<S: AsyncWrite + Unpin> WriteBatch<S> {
    /// Writes the collected bytes and flushes the stream.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.needs_flush {
            return Poll::Ready(Ok(()));
        }
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        // An idle connection keeps no buffer.
        self.unsent = BytesMut::new();
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }
}

/// A server's stream whose HTTP/2 output is sent by its [`WriteBatcher`], not by a flush.
pub(super) struct BatchedStream<S>(Arc<Mutex<WriteBatch<S>>>);

/// The handle that sends the output of a [`BatchedStream`].
pub(super) struct WriteBatcher<S>(Arc<Mutex<WriteBatch<S>>>);

impl<S: AsyncWrite + Unpin> WriteBatcher<S> {
    /// Runs `connection` and sends its output after every poll. Fails if the stream does.
    pub(super) async fn drive<T>(self, connection: impl Future<Output = T>) -> io::Result<T> {
        let mut connection = pin!(connection);
        loop {
            let outcome = futures::poll!(connection.as_mut());
            // A full socket wakes this task when it has room. A finished connection does not wait
            // for that, because it has shut the stream down unless it failed.
            let sent = poll_fn(|cx| Poll::Ready(self.0.lock().poll_send(cx))).await;
            match (outcome, sent) {
                (Poll::Ready(output), _) => return Ok(output),
                (Poll::Pending, Poll::Ready(Err(error))) => return Err(error),
                (Poll::Pending, _) => futures::pending!(),
            }
            // A finished call wakes this task ahead of the other ready ones. Let them finish too,
            // so that their responses share the write.
            tokio::task::yield_now().await;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(first) = slices.iter().find_map(|slice| slice.first()) else {
            return Poll::Ready(Ok(0));
        };
        let mut batch = self.0.lock();
        // An HTTP/2 server starts with the length of a short SETTINGS frame, HTTP/1 with a letter.
        if !*batch.is_http2.get_or_insert(*first == 0) {
            return Pin::new(&mut batch.stream).poll_write_vectored(cx, slices);
        }
        if batch.unsent.len() >= BATCH_BYTES {
            ready!(batch.poll_send(cx))?;
        }
        let length = slices.iter().map(|slice| slice.len()).sum();
        batch.unsent.reserve(length);
        for slice in slices {
            batch.unsent.extend_from_slice(slice);
        }
        batch.needs_flush = true;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        if batch.is_http2 == Some(true) {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut batch.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        ready!(batch.poll_send(cx))?;
        Pin::new(&mut batch.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_util::io::InspectWriter;

    use super::*;

    #[tokio::test]
    async fn output_of_one_poll_is_one_write() {
        let mut writes = Vec::new();
        let socket =
            InspectWriter::new(tokio::io::sink(), |bytes: &[u8]| writes.push(bytes.to_vec()));
        let (mut stream, batcher) = batch_writes(socket);
        let connection = async move {
            for frame in [b"\0a", b"\0b"] {
                stream.write_all(frame).await.unwrap();
                stream.flush().await.unwrap();
            }
            tokio::task::yield_now().await;
            stream.write_all(b"\0c").await.unwrap();
        };
        batcher.drive(connection).await.unwrap();
        assert_eq!(writes, [&b"\0a\0b"[..], b"\0c"]);
    }

    #[tokio::test]
    async fn slow_reader_gets_everything_from_an_idle_connection() {
        let (socket, mut client) = duplex(7);
        // Like TLS, the buffer holds bytes back until it is flushed.
        let (mut stream, batcher) = batch_writes(tokio::io::BufWriter::new(socket));
        let expected: Vec<u8> = (0..=250).cycle().take(3 * BATCH_BYTES + 5).collect();
        let output = expected.clone();
        let server = tokio::spawn(batcher.drive(async move {
            for frame in output.chunks(1000) {
                stream.write_all(frame).await.unwrap();
            }
            stream.read_u8().await.unwrap();
            stream.write_all(b"last words").await.unwrap();
            stream.shutdown().await.unwrap();
        }));
        let mut received = vec![0; expected.len()];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected);
        client.write_u8(0).await.unwrap();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"last words");
        server.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn full_socket_stops_the_writer() {
        let (socket, _client) = duplex(1);
        let (mut stream, _batcher) = batch_writes(socket);
        assert!(stream.write_all(&vec![0; 2 * BATCH_BYTES]).now_or_never().is_some());
        assert!(stream.write_all(b"\0").now_or_never().is_none());
    }

    #[tokio::test]
    async fn failed_write_ends_the_connection() {
        let (mut stream, batcher) = batch_writes(duplex(1).0);
        let connection = async move {
            stream.write_all(b"\0").await.unwrap();
            std::future::pending::<()>().await;
        };
        let error = batcher.drive(connection).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn http1_needs_no_batcher() {
        let (socket, mut client) = duplex(64);
        let (mut stream, _) = batch_writes(tokio::io::BufWriter::new(socket));
        stream.write_all(b"HTTP").await.unwrap();
        stream.write_all(b"\0").await.unwrap();
        stream.flush().await.unwrap();
        let mut received = [0; 5];
        client.read_exact(&mut received).now_or_never().unwrap().unwrap();
        assert_eq!(&received, b"HTTP\0");
    }
}
