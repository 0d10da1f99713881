//! The disk operations that the Maintenance service needs. All its other data is in memory.

use std::fs::File;
use std::io;

use futures::future::BoxFuture;

/// The files of this member.
pub trait Disk: Send + Sync + 'static {
    /// Returns the size of the checkpoint in bytes, if known.
    fn size(&self) -> Option<u64>;

    /// Rewrites the checkpoint, returning the space of deleted records to the file system.
    fn defragment(&self) -> BoxFuture<'_, io::Result<()>>;

    /// Returns a snapshot file of the current state, positioned at its start. The file may be
    /// unlinked.
    fn snapshot(&self) -> BoxFuture<'_, io::Result<File>>;
}
