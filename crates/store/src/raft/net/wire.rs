//! The frame format of the peer protocol.
//!
//! A frame consists of its length (u32), a kind, a request ID (u64) and a body; integers are little
//! endian. A reply carries the ID of its request. Small bodies use postcard; log entries have a
//! custom layout so that their payload is copied only once.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::AppendEntriesRequest;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::codec::LengthDelimitedCodec;

use super::super::entry;
use super::super::types::TypeConfig;
use super::messages::AppendHead;
use crate::store::types::{ClusterId, MemberId, MemberRecord};

/// The protocol version. It changes when frames become incompatible between releases.
pub(crate) const VERSION: u16 = 1;

/// The maximum size in bytes of a frame from a peer: a batch of entries, each up to the maximum
/// request size.
pub(crate) const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Payloads up to this size are copied into their own buffer, so that one long-lived value does not
/// keep a whole frame in memory.
const COPY_BYTES_MAX: usize = 16 * 1024;

/// Queued frames are coalesced up to about this many bytes, because each write costs a system call
/// and a TLS record.
pub(crate) const WRITE_BYTES: usize = 64 * 1024;

const HEADER_BYTES: usize = 4 + 1 + 8;

/// The type of a frame. `WhoIsThere` requests the `ClusterInfo`, `Transfer` transfers leadership,
/// and `Call` is a request other than a proposal that is forwarded to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PeerFrameKind {
    Hello = 1,
    Welcome = 2,
    Refused = 3,
    Ping = 4,
    Reply = 5,
    Failed = 6,
    WhoIsThere = 7,
    Append = 16,
    Vote = 17,
    PreVote = 18,
    Transfer = 19,
    SnapshotBegin = 20,
    SnapshotChunk = 21,
    SnapshotEnd = 22,
    Propose = 32,
    Call = 33,
}

impl PeerFrameKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Welcome,
            3 => Self::Refused,
            4 => Self::Ping,
            5 => Self::Reply,
            6 => Self::Failed,
            7 => Self::WhoIsThere,
            16 => Self::Append,
            17 => Self::Vote,
            18 => Self::PreVote,
            19 => Self::Transfer,
            20 => Self::SnapshotBegin,
            21 => Self::SnapshotChunk,
            22 => Self::SnapshotEnd,
            32 => Self::Propose,
            33 => Self::Call,
            _ => return None,
        })
    }
}

/// The traffic class of a connection. Each class has its own connection, so that classes do not
/// block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Lane {
    /// Heartbeats, votes, transfer of leadership.
    Urgent,
    /// Log entries.
    Append,
    /// Snapshots.
    Snapshot,
    /// Client requests forwarded to the leader.
    Client,
}

/// First frame on a connection, from the side that opened it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) cluster: ClusterId,
    pub(crate) from: MemberId,
    pub(crate) name: String,
    pub(crate) to: MemberId,
    pub(crate) lane: Lane,
}

/// The response to a cluster info request, which can be sent instead of a `Hello`. It lets a member
/// that knows only addresses find its own ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInfo {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The members known to the responding peer.
    pub members: Vec<MemberRecord>,
}

/// The response to an accepted [`Hello`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) id: MemberId,
    pub(crate) name: String,
}

/// The response to a rejected [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HandshakeRefusal {
    #[error("the peer uses version {0} of the peer protocol")]
    Version(u16),
    #[error("the peer belongs to another cluster")]
    Cluster,
    #[error("the peer is member {0:x}, not the expected member")]
    Member(MemberId),
    #[error("the certificate does not belong to the member: {0}")]
    Certificate(String),
    #[error("this member was removed from the cluster")]
    Removed,
    #[error(
        "this member's cluster was replaced by cluster {0:x}, which was restored from a \
             snapshot or reset"
    )]
    Superseded(ClusterId),
}

/// A received frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: PeerFrameKind,
    pub(crate) id: u64,
    pub(crate) body: Bytes,
}

impl Frame {
    /// Returns the size of the frame on the wire, in bytes.
    pub(crate) fn length(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// A malformed frame. The connection on which it arrived is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("truncated peer protocol frame")]
    Truncated,
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    #[error("cannot decode a frame body: {0}")]
    Body(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    #[error("cannot encode a frame body: {0}")]
    Encode(#[from] SerializerError<Infallible, Infallible>),
    #[error(transparent)]
    Entry(#[from] entry::EntryError),
}

impl From<WireError> for std::io::Error {
    fn from(error: WireError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Splits a stream into frames.
pub(crate) fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .little_endian()
        .length_field_length(4)
        .max_frame_length(FRAME_BYTES_MAX)
        .new_codec()
}

/// Builds a complete frame, including its length, with the body that `write` appends.
pub(crate) fn frame(
    kind: PeerFrameKind,
    id: u64,
    body_hint: usize,
    write: impl FnOnce(&mut BytesMut),
) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES + body_hint);
    out.put_u32_le(0);
    out.put_u8(kind as u8);
    out.put_u64_le(id);
    write(&mut out);
    let length = u32::try_from(out.len() - 4).unwrap_or(u32::MAX);
    if let Some(mut head) = out.get_mut(..4) {
        head.put_u32_le(length);
    }
    out.freeze()
}

/// Builds a frame whose body is `value` encoded with postcard.
pub(crate) fn encode_frame<T: Serialize>(
    kind: PeerFrameKind,
    id: u64,
    value: &T,
) -> Result<Bytes, WireError> {
    let body = postcard::to_vec(value)?;
    Ok(frame(kind, id, body.len(), |out| out.put_slice(&body)))
}

/// Builds a frame with a raw body.
pub(crate) fn frame_raw(kind: PeerFrameKind, id: u64, body: &[u8]) -> Bytes {
    frame(kind, id, body.len(), |out| out.put_slice(body))
}

/// Parses a frame produced by [`codec`].
pub(crate) fn parse(bytes: BytesMut) -> Result<Frame, WireError> {
    let mut bytes = bytes.freeze();
    if bytes.len() < HEADER_BYTES - 4 {
        return Err(WireError::Truncated);
    }
    let byte = bytes.get_u8();
    let id = bytes.get_u64_le();
    let kind = PeerFrameKind::from_byte(byte).ok_or(WireError::UnknownKind(byte))?;
    Ok(Frame { kind, id, body: bytes })
}

/// Reads a postcard body.
pub(crate) fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, WireError> {
    Ok(postcard::from_bytes(body)?)
}

/// Encodes an append request as a frame.
pub(crate) fn append_frame(
    id: u64,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<Bytes, WireError> {
    let head = AppendHead {
        vote: request.vote,
        prev: request.prev_log_id,
        commit: request.leader_commit,
        first: request.entries.first().map_or(0, |entry| entry.log_id.index),
        count: u32::try_from(request.entries.len()).unwrap_or(u32::MAX),
    };
    let head = postcard::to_vec(&head)?;
    let mut encoded = Vec::with_capacity(request.entries.len());
    for item in &request.entries {
        encoded.push(entry::EncodedEntry::new(item)?);
    }
    let size = 4 + head.len() + encoded.iter().map(|item| 4 + item.len()).sum::<usize>();
    Ok(frame(PeerFrameKind::Append, id, size, |out| {
        out.put_u32_le(u32::try_from(head.len()).unwrap_or(u32::MAX));
        out.put_slice(&head);
        for item in &encoded {
            out.put_u32_le(u32::try_from(item.len()).unwrap_or(u32::MAX));
            item.write(out);
        }
    }))
}

/// Reads an append request.
pub(crate) fn read_append(mut body: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let head: AppendHead = decode_body(&take_field(&mut body)?)?;
    let count = usize::try_from(head.count).unwrap_or(usize::MAX);
    let mut entries = Vec::with_capacity(count.min(body.len() / 4));
    for index in (head.first..).take(count) {
        let mut bytes = take_field(&mut body)?;
        if bytes.len() <= COPY_BYTES_MAX {
            bytes = Bytes::copy_from_slice(&bytes);
        }
        entries.push(entry::decode(index, bytes)?);
    }
    if !body.is_empty() {
        return Err(WireError::Truncated);
    }
    Ok(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev,
        entries,
        leader_commit: head.commit,
    })
}

/// Splits off a length-prefixed field.
fn take_field(body: &mut Bytes) -> Result<Bytes, WireError> {
    if body.len() < 4 {
        return Err(WireError::Truncated);
    }
    let length = usize::try_from(body.get_u32_le()).unwrap_or(usize::MAX);
    if body.len() < length {
        return Err(WireError::Truncated);
    }
    Ok(body.split_to(length))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        // Prefer small numbers: as valid kinds and lengths, they reach deeper into the parser.
        #[test]
        fn arbitrary_peer_bytes_do_not_panic(
            bytes in proptest::collection::vec(prop_oneof![4 => Just(0), 3 => 0..24_u8, 1 => any::<u8>()], 0..120),
        ) {
            let _ = parse(BytesMut::from(&bytes[..]));
            let _ = read_append(bytes.into());
        }
    }
}
