//! Raises the revision of an etcd snapshot, as `etcdutl snapshot restore --bump-revision --mark-compacted` does
//! (etcd `etcdutl/snapshot/v3_snapshot.go`, `modifyLatestRevision`).
//!
//! Kubernetes clients resume their watches from the last revision that they saw. If a restore lowers the revision,
//! they keep their caches and miss events (kubernetes/kubernetes#118501). If all earlier revisions are compacted
//! instead, each watch fails with "too old", and the client lists again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::fs::FileExt as _;

use k3sup_rs_store::store::bolt::{Database, Writer};
use k3sup_rs_store::store::types::Revision;

use super::{DatabaseError, HashCheck, find_extent, hash, schema};

/// Copies the snapshot `from` into the empty file `to`, with a revision of at least `minimum` that is marked as
/// compacted, and appends the hash of the copy. Keys, values and their own revisions do not change. Returns the new
/// revision.
pub fn bump_revision(from: &File, to: &File, minimum: Revision) -> Result<Revision, DatabaseError> {
    let mut database = Database::open(from, find_extent(from, HashCheck::IfThere)?.bytes)?;
    let mut buckets: BTreeMap<String, _> = database
        .buckets()?
        .into_iter()
        .map(|bucket| (String::from_utf8_lossy(&bucket.name).into_owned(), Some(bucket)))
        .collect();
    if !buckets.contains_key(schema::KEY) {
        return Err(DatabaseError::NoKeys);
    }
    buckets.entry(schema::META.to_owned()).or_default();

    let mut out = Writer::new(BufWriter::new(to))?;
    let mut revision = minimum;
    // Buckets are written in the order of their names, so the revision is known when `meta` follows `key`.
    for (name, bucket) in &buckets {
        out.bucket(name)?;
        let mut meta = BTreeMap::new();
        if let Some(bucket) = bucket {
            database.pairs(bucket, |key, value| {
                if name == schema::META {
                    meta.insert(key.to_vec(), value.to_vec());
                    return Ok(());
                }
                if name == schema::KEY
                    && let Some((main, ..)) = schema::parse_revision(key)
                {
                    revision = revision.max(main + 1);
                }
                out.put(key, value).map_err(DatabaseError::Io)
            })?;
        }
        let revision_key = schema::revision_key(revision, 0, false);
        if name == schema::KEY {
            out.put(&revision_key, &[])?;
        } else if name == schema::META {
            // etcd carries out a scheduled compaction when it starts.
            meta.insert(schema::COMPACT_SCHEDULED.into(), revision_key);
            meta.iter().try_for_each(|(key, value)| out.put(key, value))?;
        }
    }
    out.finish()?;
    let bytes = to.metadata()?.len();
    to.write_all_at(&hash(to, bytes)?, bytes)?;
    Ok(revision)
}
