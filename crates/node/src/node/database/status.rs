//! Computes the output of `etcdutl snapshot status` as etcd does
//! (`etcdutl/snapshot/v3_snapshot.go`, `Status`).

use std::fs::File;

use k3sup_rs_store::store::bolt::{BoltError, Database};
use k3sup_rs_store::store::types::Revision;

use super::{DatabaseError, DatabaseExtent, schema};

/// The summary numbers of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseStatus {
    /// CRC-32C of all buckets' names, keys and values.
    pub hash: u32,
    /// The newest revision.
    pub revision: Revision,
    /// The number of key-value pairs in all buckets.
    pub total_keys: u64,
    /// The size of the database, a multiple of the page size.
    pub bytes: u64,
}

/// Reads a whole database and returns its status. Blocks on disk I/O.
pub fn status(file: &File, extent: DatabaseExtent) -> Result<DatabaseStatus, DatabaseError> {
    let mut database = Database::open(file, extent.bytes)?;
    let mut status =
        DatabaseStatus { hash: 0, revision: 0, total_keys: 0, bytes: database.bytes() };
    for bucket in database.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, &bucket.name);
        let has_revisions = bucket.name == schema::KEY.as_bytes();
        database.pairs(&bucket, |key, value| {
            status.hash = crc32c::crc32c_append(status.hash, key);
            status.hash = crc32c::crc32c_append(status.hash, value);
            if let Some((revision, ..)) = schema::parse_revision(key).filter(|_| has_revisions) {
                status.revision = revision;
            }
            status.total_keys += 1;
            Ok::<_, BoltError>(())
        })?;
    }
    Ok(status)
}
