//! Accepts the invalid `:authority` of etcd 3.4's Go client.
//!
//! For calls to one member (status, defragment, hash), that client opens a new connection and sends
//! the whole `http://` URL as the authority. etcd does not look at it, but the HTTP/2 library
//! resets the stream. So the scheme in a connection's first request is replaced by characters that
//! are valid in a host name. They have the same length, encoded and decoded, so the client's and the
//! server's header tables stay in step (RFC 7541).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::frames::{HEAD_BYTES, PREFACE, kind};

/// The start of a literal `:authority` field that is added to the header table.
const AUTHORITY_FIELD: u8 = 0x41;

/// The flag in a string's length that marks Huffman coding.
const HUFFMAN: u8 = 0x80;

/// `http://` in Huffman coding, without its last bit.
const SCHEME: [u8; 5] = [0x9d, 0x29, 0xae, 0xe3, 0x0c];

/// `httpx--`, which has the same last bit.
const REPLACEMENT: [u8; 5] = [0x9d, 0x29, 0xaf, 0xca, 0xcb];

/// The largest frame that a client may send.
const FRAME_BYTES_MAX: usize = 16 * 1024;

/// The read half of a connection. It passes on whole frames until the first request, and then
/// everything unchanged.
#[derive(Debug)]
pub(super) struct AuthorityRepair<R> {
    reader: R,
    phase: Phase,
    /// Bytes that were inspected and are not yet passed on.
    ready: BytesMut,
    /// The start of an incomplete preface or frame.
    pending: BytesMut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Preface,
    Frames,
    Done,
}

impl<R> AuthorityRepair<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { reader, phase: Phase::Preface, ready: BytesMut::new(), pending: BytesMut::new() }
    }

    /// Inspects the next unit of `pending`, and returns its length if it is complete.
    fn inspect(&mut self) -> Option<usize> {
        match (self.phase, &*self.pending) {
            (Phase::Preface, bytes) if bytes.starts_with(PREFACE) => {
                self.phase = Phase::Frames;
                return Some(PREFACE.len());
            }
            (Phase::Preface, bytes) if PREFACE.starts_with(bytes) => return None,
            (Phase::Frames, &[a, b, c, frame_kind, ..]) => {
                let length =
                    usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap_or(usize::MAX);
                if length <= FRAME_BYTES_MAX {
                    let payload = self.pending.get_mut(HEAD_BYTES..HEAD_BYTES + length)?;
                    if frame_kind != kind::HEADERS {
                        return Some(HEAD_BYTES + length);
                    }
                    replace_scheme(payload);
                }
            }
            (Phase::Frames, _) | (Phase::Done, []) => return None,
            _ => {}
        }
        self.phase = Phase::Done;
        Some(self.pending.len())
    }
}

fn replace_scheme(block: &mut [u8]) {
    let is_url = |field: &[u8]| matches!(field, [AUTHORITY_FIELD, length, value @ ..] if length & HUFFMAN != 0 && value == SCHEME);
    let start = block.windows(2 + SCHEME.len()).position(is_url).map(|field| field + 2);
    if let Some(value) = start.and_then(|start| block.get_mut(start..start + SCHEME.len())) {
        value.copy_from_slice(&REPLACEMENT);
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AuthorityRepair<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.ready.is_empty() {
            if let Some(length) = this.inspect() {
                this.ready = this.pending.split_to(length);
            } else if this.phase == Phase::Done {
                return Pin::new(&mut this.reader).poll_read(cx, buffer);
            } else {
                this.pending.reserve(1024);
                if ready!(poll_read_buf(Pin::new(&mut this.reader), cx, &mut this.pending))? == 0 {
                    this.phase = Phase::Done;
                }
            }
        }
        let length = this.ready.len().min(buffer.remaining());
        buffer.put_slice(this.ready.get(..length).unwrap_or_default());
        this.ready.advance(length);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Passes `input` through in chunks of `chunk` bytes.
    async fn repaired(input: &[u8], chunk: usize) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(chunk);
        let send = async move { client.write_all(input).await.unwrap() };
        let (mut reader, mut output) = (AuthorityRepair::new(server), Vec::new());
        tokio::join!(send, reader.read_to_end(&mut output)).1.unwrap();
        output
    }

    #[tokio::test]
    async fn only_the_scheme_of_the_first_request_changes() {
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let request = |value: [u8; 5]| {
            [&[0, 0, 9, kind::HEADERS, 4, 0, 0, 0, 1, 0x83, 0x41, 0x86][..], &value, &[0x01]]
                .concat()
        };
        let input = [PREFACE, &settings, &request(SCHEME), &request(SCHEME)].concat();
        let expected = [PREFACE, &settings, &request(REPLACEMENT), &request(SCHEME)].concat();
        for chunk in 1..input.len() {
            assert_eq!(repaired(&input, chunk).await, expected);
            for other in [b"PUT / HTTP/1.1\r\n\r\n", &input[..10], &input[..40]] {
                assert_eq!(repaired(other, chunk).await, other);
            }
        }
    }
}
