//! Message framing between the control node and the executor: a 4-byte big-endian length, followed
//! by a postcard body.
//!
//! This module does not interpret the messages. Buffers are zeroed on drop, because any frame may
//! contain a secret.

use std::convert::Infallible;
use std::io;
use std::ops::Deref;

use k3sup_rs_core::limits::HOST_FRAME_BYTES_MAX;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// An error reading or writing a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The stream failed or ended in the middle of a frame.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The frame exceeds [`HOST_FRAME_BYTES_MAX`]. No part of it was sent.
    #[error("a message of {0} bytes exceeds the limit of {HOST_FRAME_BYTES_MAX}")]
    TooLong(usize),
    /// The message has no encoding.
    #[error("cannot encode a message between the control node and the executor: {0}")]
    Encode(#[from] SerializerError<Infallible, Infallible>),
    /// The body is not a valid message of the expected type.
    #[error("invalid message between the control node and the executor: {0}")]
    Body(#[from] DeserializerError<UnexpectedEnd, Infallible>),
}

const LENGTH_BYTES: usize = size_of::<u32>();

/// The bytes of a message, which are zeroed when they are dropped.
pub struct Frame(Vec<u8>);

impl Deref for Frame {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        // `Zeroizing` writes one byte at a time, which takes longer than encrypting and sending them.
        zeroize::zeroize_bytes(&mut self.0);
    }
}

/// Serializes `message` after its length in a single buffer, so that a small request fits in one packet.
pub fn encode<T: Serialize>(message: &T) -> Result<Frame, FrameError> {
    // Compute the size first: reallocating the buffer would leave unzeroed copies of secrets
    // behind.
    let length = postcard::serialized_size(message)?;
    let prefix = u32::try_from(length).ok().filter(|_| length <= HOST_FRAME_BYTES_MAX);
    let prefix = prefix.ok_or(FrameError::TooLong(length))?;
    let mut buffer = Vec::with_capacity(LENGTH_BYTES + length);
    buffer.extend(prefix.to_be_bytes());
    Ok(Frame(postcard::serialize_with_flavor(message, buffer)?))
}

/// Writes `frame` and flushes.
pub async fn write<W: AsyncWrite + Unpin>(stream: &mut W, frame: &Frame) -> Result<(), FrameError> {
    stream.write_all(frame).await?;
    stream.flush().await?;
    Ok(())
}

/// Reads one frame. Returns `None` if the stream ends before the frame's first byte.
pub async fn read<R: AsyncRead + Unpin, T: DeserializeOwned>(
    stream: &mut R,
) -> Result<Option<T>, FrameError> {
    let mut head = [0_u8; LENGTH_BYTES];
    let (first, rest) = head.split_at_mut(1);
    if stream.read(first).await? == 0 {
        return Ok(None);
    }
    stream.read_exact(rest).await?;
    let length = usize::try_from(u32::from_be_bytes(head)).unwrap_or(usize::MAX);
    if length > HOST_FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    let mut body = Frame(vec![0; length]);
    stream.read_exact(&mut body.0).await?;
    Ok(Some(postcard::from_bytes(&body)?))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use k3sup_rs_protocol::Request;

    use super::*;

    #[tokio::test]
    async fn frame_round_trips() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let body = encode(&Request::Hello { protocol: 7 }).unwrap();
        write(&mut near, &body).await.unwrap();
        drop(near);
        let back: Option<Request> = read(&mut far).await.unwrap();
        assert_matches!(back, Some(Request::Hello { protocol: 7 }));
        let end: Option<Request> = read(&mut far).await.unwrap();
        assert!(end.is_none());
    }

    #[tokio::test]
    async fn a_length_beyond_the_limit_is_refused_before_anything_is_allocated() {
        let mut stream: &[u8] = &[0xff, 0xff, 0xff, 0xff, 0];
        let result = read::<_, Request>(&mut stream).await;
        assert_matches!(result, Err(FrameError::TooLong(0xffff_ffff)));
    }

    #[tokio::test]
    async fn truncated_frame_is_an_error() {
        let mut stream: &[u8] = &[0, 0, 0, 9, 1];
        assert_matches!(read::<_, Request>(&mut stream).await, Err(FrameError::Io(_)));
    }
}
