//! Rebuilds a store from its versions.

use std::collections::BTreeMap;
use std::mem::take;

use super::super::lease::Leases;
use super::super::types::Revision;
use super::{History, Key, Mvcc, Version, VersionMeta, version_size};

/// An inconsistency in the versions being restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InconsistentVersions {
    /// A version is newer than the store's revision.
    #[error("revision {0} is later than the store's current revision")]
    Later(Revision),
    /// Two versions have the same revision and sub-revision.
    #[error("revision {0} appears twice")]
    Twice(Revision),
    /// A key is attached to a lease that does not exist.
    #[error("a key is attached to lease {0:x}, which does not exist")]
    NoLease(i64),
}

/// Builds a store from versions in any order. Key order, which snapshots use, is fastest.
#[derive(Debug, Default)]
pub(crate) struct MvccBuilder {
    /// The keys that arrived in ascending order. They skip the index lookup, which dominates the
    /// cost per version, and are bulk-loaded at the end.
    ascending: Vec<(Key, History)>,
    /// All keys, once any key has arrived out of order.
    keys: BTreeMap<Key, History>,
    changes: Vec<Version>,
}

impl MvccBuilder {
    /// Adds one version of `key`.
    pub(crate) fn add(&mut self, key: &[u8], meta: VersionMeta, value: &[u8]) {
        let version = |key: &Key| Version::new(key.clone(), meta, value);
        let is_ascending = self.ascending.last().is_none_or(|(last, _)| **last < *key);
        let new_version = if is_ascending && self.keys.is_empty() {
            let key = Key::new(key);
            let new_version = version(&key);
            self.ascending.push((key, History::One(new_version.clone())));
            new_version
        } else if let Some((last, history)) = self.ascending.last_mut()
            && **last == *key
        {
            let new_version = version(last);
            history.insert(new_version.clone());
            new_version
        } else {
            let entry = self.index().entry(Key::new(key));
            let new_version = version(entry.key());
            entry
                .and_modify(|history| history.insert(new_version.clone()))
                .or_insert_with(|| History::One(new_version.clone()));
            new_version
        };
        self.changes.push(new_version);
    }

    fn index(&mut self) -> &mut BTreeMap<Key, History> {
        if !self.ascending.is_empty() {
            self.keys = take(&mut self.ascending).into_iter().collect();
        }
        &mut self.keys
    }

    /// Builds the store at `revision` and attaches keys to their leases. Compacted versions are
    /// freed later by [`Mvcc::trim`], as usual.
    pub(crate) fn finish(
        mut self,
        revision: Revision,
        compact_revision: Revision,
        leases: &mut Leases,
    ) -> Result<Mvcc, InconsistentVersions> {
        let mut mvcc = Mvcc { keys: take(self.index()), revision, compact_revision, ..Mvcc::new() };
        self.changes.sort_unstable_by_key(|change| change.position());
        let mut last = None;
        for change in self.changes {
            if change.modified > revision {
                return Err(InconsistentVersions::Later(change.modified));
            }
            if last.replace(change.position()) == Some(change.position()) {
                return Err(InconsistentVersions::Twice(change.modified));
            }
            mvcc.bytes += version_size(&change);
            // Changes before the compaction revision go into the journal only if they need
            // trimming.
            let is_only_version = || matches!(mvcc.keys.get(change.key()), Some(History::One(version)) if !version.is_tombstone());
            if change.modified >= compact_revision || !is_only_version() {
                mvcc.journal.push(change);
            }
        }
        for (key, history) in &mvcc.keys {
            let Some(latest) = history.latest() else { continue };
            mvcc.live_bytes += version_size(latest);
            mvcc.live_keys += 1;
            if latest.lease != 0 && leases.get(latest.lease).is_none() {
                return Err(InconsistentVersions::NoLease(latest.lease));
            }
            if latest.lease != 0 {
                leases.attach(latest.lease, key.to_bytes());
            }
        }
        Ok(mvcc)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Restores the versions and returns each key and revision, and the size of the store.
    fn restored(versions: &[(u8, Revision)]) -> (Vec<(u8, Revision)>, (u64, u64)) {
        let mut restore = MvccBuilder::default();
        for &(key, modified) in versions {
            let meta = VersionMeta { modified, created: 1, number: 1, ..VersionMeta::default() };
            restore.add(&[key], meta, b"value");
        }
        let mvcc = restore.finish(100, -1, &mut Leases::default()).unwrap();
        let versions = mvcc.keys.values().flat_map(History::versions);
        (versions.map(|version| (version.key()[0], version.modified)).collect(), mvcc.size())
    }

    proptest! {
        #[test]
        fn the_order_of_versions_does_not_matter(
            keys in prop::collection::vec(0_u8..8, 0..30),
            in_order in 0_usize..30,
        ) {
            let mut versions: Vec<(u8, Revision)> = keys.into_iter().zip(2..).collect();
            let in_order = in_order.min(versions.len());
            versions[..in_order].sort_unstable();
            let found = restored(&versions);
            versions.sort_unstable();
            prop_assert_eq!(&found, &restored(&versions));
            prop_assert_eq!(found.0, versions);
        }
    }
}
