//! The hash of the key space. It is identical to etcd's `HashKV`, so both implementations return
//! the same value for the same history (etcd `server/storage/mvcc/hash.go`).

use bytes::{BufMut, Bytes};

use super::super::types::{KeyRange, Revision};
use super::{History, Key, Mvcc, Version};

/// A hash of the key space and the revisions it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    /// The CRC-32C of all versions that `revision` and later compactions can still see.
    pub hash: u32,
    /// The last revision included.
    pub revision: Revision,
    /// The compaction revision at which the hash starts, or -1 if there was no compaction.
    pub compact_revision: Revision,
}

/// Collects the versions to hash, because etcd hashes in revision order while the index is in key
/// order.
pub(crate) struct HashCollector {
    revision: Revision,
    compact_revision: Revision,
    versions: Vec<Version>,
    /// The versions retained by the compaction. Becomes `None` once a key is found that exists at
    /// the revision.
    retained: Option<Vec<Version>>,
}

impl HashCollector {
    /// Creates an empty collector.
    pub(crate) fn new(revision: Revision, compact_revision: Revision) -> Self {
        Self { revision, compact_revision, versions: Vec::new(), retained: Some(Vec::new()) }
    }

    /// Collects the versions of up to `budget` keys starting at `from`. Returns the key at which to
    /// continue.
    pub(crate) fn step(&mut self, mvcc: &Mvcc, from: Option<&[u8]>, budget: usize) -> Option<Key> {
        let all_keys = KeyRange { key: Bytes::new(), end: Bytes::from_static(&[0]) };
        for (visited, (key, history)) in mvcc.histories(&all_keys, from).enumerate() {
            if visited == budget {
                return Some(key.clone());
            }
            self.collect_versions(history);
        }
        None
    }

    /// Collects all versions after the last compaction. Older versions are included only if visible
    /// at the revision or, when no key is visible at all, if the compaction retained them.
    fn collect_versions(&mut self, history: &History) {
        let visible = history.at(self.revision);
        if visible.is_some() {
            self.retained = None;
        }
        if let (Some(retained), Some(version)) =
            (&mut self.retained, history.at(self.compact_revision))
        {
            retained.push(version.clone());
        }
        for version in history.versions() {
            let is_recent =
                version.modified > self.compact_revision && version.modified <= self.revision;
            let is_visible = visible.is_some_and(|visible| std::ptr::eq(visible, version));
            if is_recent || is_visible {
                self.versions.push(version.clone());
            }
        }
    }

    /// Computes the hash.
    pub(crate) fn finish(mut self) -> u32 {
        self.versions.extend(self.retained.take().unwrap_or_default());
        self.versions.sort_unstable_by_key(|version| version.position());
        let mut hash = crc32c::crc32c(b"key");
        let mut record = Vec::new();
        for version in &self.versions {
            record.clear();
            put_revision(&mut record, version);
            put_pair(&mut record, version);
            hash = crc32c::crc32c_append(hash, &record);
        }
        hash
    }
}

/// Encodes a revision as `main ‖ '_' ‖ sub`, with a `t` suffix for a deletion (etcd
/// `server/storage/mvcc/revision.go`).
fn put_revision(out: &mut Vec<u8>, version: &Version) {
    out.put_i64(version.modified);
    out.put_u8(b'_');
    out.put_u64(u64::from(version.sub));
    if version.is_tombstone() {
        out.put_u8(b't');
    }
}

/// Encodes a `mvccpb.KeyValue` in field order, omitting zero values. The numbers 1 to 6 are its
/// protobuf field numbers. A deletion has only the key.
fn put_pair(out: &mut Vec<u8>, version: &Version) {
    put_field_bytes(out, 1, version.key());
    if version.is_tombstone() {
        return;
    }
    put_field_number(out, 2, version.created);
    put_field_number(out, 3, version.modified);
    put_field_number(out, 4, version.number);
    put_field_bytes(out, 5, version.value());
    put_field_number(out, 6, version.lease);
}

fn put_field_number(out: &mut Vec<u8>, field: u8, value: i64) {
    if value != 0 {
        out.put_u8(field << 3);
        put_varint(out, value.cast_unsigned());
    }
}

fn put_field_bytes(out: &mut Vec<u8>, field: u8, value: &[u8]) {
    if !value.is_empty() {
        out.put_u8(field << 3 | 2);
        put_varint(out, value.len() as u64);
        out.put_slice(value);
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        #[expect(clippy::cast_possible_truncation, reason = "only the low seven bits are needed")]
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    #[expect(clippy::cast_possible_truncation, reason = "the value is below 0x80 here")]
    out.put_u8(value as u8);
}
