//! Compaction discards the history before a revision; that revision itself remains readable. Reads
//! are affected immediately, but memory is freed ("trimmed") in steps so that writers are not
//! blocked.

use super::super::types::{Revision, StoreError};
use super::{Mvcc, Version, version_size};

/// The progress of freeing compacted versions.
#[derive(Debug, Default)]
pub(super) struct TrimProgress {
    /// All keys were trimmed to this revision.
    trimmed_to: Revision,
    /// The current trim target, and the number of changes at exactly that revision that were
    /// visited. Those changes stay in the journal because they are still readable.
    in_progress: Option<(Revision, usize)>,
}

/// Identifies a version that compaction removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RemovedVersion {
    /// The revision of the version.
    pub(crate) revision: Revision,
    /// The position of the change within its revision.
    pub(crate) sub: u32,
}

impl Mvcc {
    /// Discards the history before `revision`, which itself remains readable.
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<(), StoreError> {
        if revision <= self.compact_revision {
            return Err(StoreError::Compacted);
        }
        if revision > self.revision {
            return Err(StoreError::FutureRevision);
        }
        self.compact_revision = revision;
        Ok(())
    }

    /// Frees up to `budget` changes and calls `on_removed` for each removed version. `floor` is the
    /// oldest revision that a reader still uses; versions visible at or after it are kept. Returns
    /// whether work remains.
    pub(crate) fn trim(
        &mut self,
        floor: Revision,
        budget: usize,
        mut on_removed: impl FnMut(RemovedVersion),
    ) -> bool {
        for _ in 0..budget {
            if self.trim.in_progress.is_none() {
                let target = self.compact_revision.min(floor);
                self.trim.in_progress = (target > self.trim.trimmed_to).then_some((target, 0));
            }
            let Some((target, visited)) = self.trim.in_progress else { return false };
            let visited = self.trim_next(target, visited, &mut on_removed);
            self.trim.in_progress = visited.map(|visited| (target, visited));
            if visited.is_none() {
                self.trim.trimmed_to = target;
            }
        }
        true
    }

    /// Trims the key of the next change. Returns the number of changes visited at `target` itself,
    /// or `None` when finished.
    fn trim_next(
        &mut self,
        target: Revision,
        visited: usize,
        on_removed: &mut impl FnMut(RemovedVersion),
    ) -> Option<usize> {
        let is_older = self.journal.front().is_some_and(|change| change.modified < target);
        if is_older {
            let change = self.journal.pop_front()?;
            self.trim_key(change.key(), target, on_removed);
            return Some(visited);
        }
        let change = self.journal.since(target, visited).next()?;
        if change.modified != target {
            return None;
        }
        let key = change.key().clone();
        self.trim_key(&key, target, on_removed);
        Some(visited + 1)
    }

    fn trim_key(
        &mut self,
        key: &[u8],
        target: Revision,
        on_removed: &mut impl FnMut(RemovedVersion),
    ) {
        let Some(history) = self.keys.get_mut(key) else { return };
        let (mut freed, mut count) = (0, 0);
        let has_versions = history.trim(target, |version: &Version| {
            freed += version_size(version);
            count += 1;
            on_removed(RemovedVersion { revision: version.modified, sub: version.sub });
        });
        self.bytes -= freed;
        self.counts.forgotten += count;
        if !has_versions {
            self.keys.remove(key);
        }
    }
}
