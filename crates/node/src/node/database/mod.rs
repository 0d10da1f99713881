//! Converts between the state and etcd's database format. This is what `etcdctl snapshot save`
//! receives from a member, and what a cluster migrated from etcd or K3s starts from.
//!
//! `schema` defines the contents of each bucket (etcd 3.5, `server/storage/schema`), `write` and
//! `load` convert the state to a file and back, and `summary` summarizes a file. An extra bucket,
//! which etcd ignores, holds data that etcd has no place for. The page format is handled by
//! `store::bolt`.

mod bump;
mod read;
mod schema;
mod status;
mod summary;
#[cfg(test)]
mod tests;
mod write;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

pub use bump::bump_revision;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_store::store::bolt::BoltError;
pub use k3sup_rs_store::store::bolt::is_bolt_file;
use k3sup_rs_store::store::state::ImportError;
pub(crate) use read::load;
pub use status::{DatabaseStatus, status};
pub(crate) use summary::summarize;
pub(crate) use write::write;

/// The alignment of an etcd database. A snapshot has a SHA-256 appended after it (etcd
/// `etcdutl/snapshot/v3_snapshot.go`).
const ALIGN: u64 = 512;
const HASH_BYTES: u64 = 32;
const CHUNK_BYTES: usize = 256 * 1024;

/// The policy for checking the SHA-256 that etcd appends to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// The hash must be present and correct.
    Needed,
    /// The hash must be correct if present. A database copied from a data directory has none.
    IfThere,
    /// The hash is not checked.
    Skipped,
}

/// An error from reading a database.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// An I/O error.
    #[error("it cannot be read")]
    Io(#[from] io::Error),
    /// The bbolt pages are invalid.
    #[error(transparent)]
    Bolt(#[from] BoltError),
    /// The content does not match the trailing hash.
    #[error("it is damaged: its SHA-256 does not match the one at its end; use another one")]
    Hash,
    /// The required trailing hash is missing.
    #[error("it has no hash at its end: it is truncated, or a copy of a data directory's database")]
    NoHash,
    /// The file size is not valid for a database.
    #[error(
        "it is truncated: its size is not a multiple of 512, with or without a trailing \
             SHA-256"
    )]
    Size,
    /// The database has no `key` bucket.
    #[error("it is not an etcd database: it has no bucket `key`")]
    NoKeys,
    /// A bucket has content that etcd would not write.
    #[error("its bucket `{bucket}` is damaged: {why}")]
    Content {
        /// The bucket.
        bucket: &'static str,
        /// The description of the problem.
        why: String,
    },
    /// The content cannot be imported as a state.
    #[error(transparent)]
    State(#[from] ImportError),
}

/// The extent of a database within a file, excluding any trailing hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseExtent {
    /// The size of the database.
    pub(crate) bytes: u64,
    /// Whether a trailing SHA-256 was present and verified.
    pub(crate) is_hashed: bool,
}

/// Finds the database in a file and checks its hash.
pub fn find_extent(file: &File, check: HashCheck) -> Result<DatabaseExtent, DatabaseError> {
    let bytes = file.metadata()?.len();
    match bytes % ALIGN {
        0 if check == HashCheck::Needed => Err(DatabaseError::NoHash),
        0 => Ok(DatabaseExtent { bytes, is_hashed: false }),
        HASH_BYTES => {
            let covered = bytes - HASH_BYTES;
            if check == HashCheck::Skipped {
                return Ok(DatabaseExtent { bytes: covered, is_hashed: false });
            }
            let mut expected = [0; 32];
            file.read_exact_at(&mut expected, covered)?;
            if hash(file, covered)? != expected {
                return Err(DatabaseError::Hash);
            }
            Ok(DatabaseExtent { bytes: covered, is_hashed: true })
        }
        _ => Err(DatabaseError::Size),
    }
}

/// Returns the SHA-256 of the first `bytes` of a file.
pub(crate) fn hash(file: &File, bytes: u64) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::default();
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let chunk_len = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(chunk.len());
        let read = file.read_at(chunk.get_mut(..chunk_len).unwrap_or_default(), offset)?;
        if read == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file shrank while it was being read",
            ));
        }
        hasher.update(chunk.get(..read).unwrap_or_default());
        offset += read as u64;
    }
    Ok(hasher.finalize())
}
