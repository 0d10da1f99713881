//! bbolt database files, the format of etcd's data and snapshots.
//!
//! `page` defines the layout, [`Writer`] creates a file in one pass, and [`Database`] reads one.
//! Bucket contents are opaque to this module. Input files are untrusted: each page is read only
//! once, no page may lie beyond the end of the file, and keys must be sorted.

mod page;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::io;

pub use read::{Bucket, Database, is_bolt_file};
pub use write::Writer;

/// A failure to read a database.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// An I/O error.
    #[error("the bbolt database file cannot be read")]
    Io(#[from] io::Error),
    /// The database is corrupt.
    #[error("the bbolt database is damaged: {0}")]
    Damaged(String),
}

impl BoltError {
    fn damaged(reason: impl Into<String>) -> Self {
        Self::Damaged(reason.into())
    }
}
