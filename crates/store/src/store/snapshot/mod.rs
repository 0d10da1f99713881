//! The snapshot file, which holds the full state of the store at one revision.
//!
//! The same format is used to catch up a lagging follower, for user backups and for restores.
//! Records are opaque bytes, in the order that the state machine produces and consumes. Memory use
//! is bounded for both reading and writing, regardless of the sizes a file declares.
//!
//! A file is written as `<name>.part`, synced, read back and verified, and only then renamed, never
//! replacing another file. A reader verifies the hash of the whole file before it returns the first
//! record. docs/storage.md describes the format.

mod error;
mod format;
mod read;
#[cfg(test)]
mod tests;
mod write;

use bytes::Bytes;
pub use error::SnapshotError;
pub use read::{SnapshotReader, peek, verify, verify_file};
pub use write::{SnapshotEncoder, SnapshotWriter};

use crate::store::types::{ClusterId, Revision};

/// The maximum size of a record in bytes.
pub const RECORD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The metadata that precedes the records of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The cluster from which the snapshot was taken.
    pub cluster_id: ClusterId,
    /// The store's revision.
    pub revision: Revision,
    /// The index of the last included log entry.
    pub applied_index: u64,
    /// The term of the last included log entry.
    pub term: u64,
    /// The creation time in milliseconds since the Unix epoch, by the clock of the member that took
    /// the snapshot.
    pub created_unix_ms: i64,
    /// Raft's membership, opaque here; at most 1 MiB.
    pub membership: Bytes,
}

/// The metadata of a fully read snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The header of the snapshot.
    pub header: SnapshotHeader,
    /// Number of records.
    pub records: u64,
    /// Size of all records with their length prefixes, uncompressed, in bytes.
    pub record_bytes: u64,
    /// Size of the file in bytes.
    pub file_bytes: u64,
    /// The SHA-256 of the file, excluding the last 32 bytes, in which it is stored.
    pub sha256: [u8; 32],
}
