//! The header and footer of a snapshot file. Performs no I/O.

use bytes::{Buf as _, BufMut as _, Bytes};

use super::SnapshotHeader;

/// First bytes of every snapshot.
pub(super) const MAGIC: [u8; 8] = *b"k3supSNP";
/// The format version that is written, and the newest that can be read.
pub(super) const FORMAT: u32 = 1;
/// The size of the magic, format version and header length.
pub(super) const PREFIX_BYTES: usize = 16;
/// The size of the header without the membership.
const HEADER_FIXED_BYTES: usize = 40;
/// The maximum size of the membership.
pub(super) const MEMBERSHIP_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size of the header.
pub(super) const HEADER_BYTES_MAX: usize = HEADER_FIXED_BYTES + MEMBERSHIP_BYTES_MAX;
/// The size of the three integers in a [`Footer`].
pub(super) const FOOTER_BYTES: usize = 24;
/// The size of the trailing SHA-256.
pub(super) const HASH_BYTES: usize = 32;
/// The file alignment. etcd's tools detect a trailing hash by a file size that is 32 more than a
/// multiple of this value (etcd `etcdutl/snapshot/v3_snapshot.go`), so the file is padded
/// accordingly.
pub(super) const ALIGN: u64 = 512;
/// The maximum ratio of record bytes to file bytes; the writer pads the file to stay within it.
/// This bounds the memory and time that a small, malicious file can cost.
pub(super) const RATIO_MAX: u64 = 1000;

/// The footer between the compressed records and the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    /// Number of records.
    pub(super) records: u64,
    /// Bytes of all records with their length prefixes.
    pub(super) record_bytes: u64,
    /// Bytes of the compressed stream, without the padding that follows it.
    pub(super) stream_bytes: u64,
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_BYTES);
        out.put_u64_le(self.records);
        out.put_u64_le(self.record_bytes);
        out.put_u64_le(self.stream_bytes);
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        (bytes.len() == FOOTER_BYTES).then(|| Self {
            records: bytes.get_u64_le(),
            record_bytes: bytes.get_u64_le(),
            stream_bytes: bytes.get_u64_le(),
        })
    }
}

/// Returns the size of the padding after a compressed stream that ends at `offset`.
pub(super) fn padding(offset: u64, record_bytes: u64) -> u64 {
    let footer = FOOTER_BYTES as u64;
    let min_size = (offset + footer).max(record_bytes.div_ceil(RATIO_MAX));
    min_size.next_multiple_of(ALIGN) - footer - offset
}

/// Encodes everything that precedes the compressed stream.
pub(super) fn encode_header(header: &SnapshotHeader) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.put_slice(&MAGIC);
    out.put_u32_le(FORMAT);
    let len = HEADER_FIXED_BYTES + header.membership.len();
    // At most `HEADER_BYTES_MAX`, checked by the writer.
    out.put_u32_le(u32::try_from(len).unwrap_or(u32::MAX));
    out.put_u64_le(header.cluster_id);
    out.put_i64_le(header.revision);
    out.put_u64_le(header.applied_index);
    out.put_u64_le(header.term);
    out.put_i64_le(header.created_unix_ms);
    out.put_slice(&header.membership);
    out
}

/// Decodes the header that follows the prefix.
pub(super) fn decode_header(mut bytes: &[u8]) -> Option<SnapshotHeader> {
    (bytes.len() >= HEADER_FIXED_BYTES).then(|| SnapshotHeader {
        cluster_id: bytes.get_u64_le(),
        revision: bytes.get_i64_le(),
        applied_index: bytes.get_u64_le(),
        term: bytes.get_u64_le(),
        created_unix_ms: bytes.get_i64_le(),
        membership: Bytes::copy_from_slice(bytes),
    })
}
