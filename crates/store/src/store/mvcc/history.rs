//! The versions of one key, oldest first, and their visibility at a revision.

use std::mem::take;

use super::super::types::Revision;
use super::Version;

/// All versions of one key, oldest first. Never empty. Most keys have a single version, which is
/// stored inline.
#[derive(Clone, Debug)]
pub(crate) enum History {
    /// One version.
    One(Version),
    /// Several versions, with no spare capacity. This keeps the index at two words per key, and the
    /// allocator can usually grow the slice in place.
    Many(Box<[Version]>),
}

impl History {
    /// Returns all versions, oldest first.
    pub(crate) fn versions(&self) -> &[Version] {
        match self {
            Self::One(version) => std::slice::from_ref(version),
            Self::Many(versions) => versions,
        }
    }

    /// Returns the newest version, unless it is a deletion.
    pub(crate) fn latest(&self) -> Option<&Version> {
        self.versions().last().filter(|version| !version.is_tombstone())
    }

    /// Returns the version that is visible at `revision`.
    pub(crate) fn at(&self, revision: Revision) -> Option<&Version> {
        let versions = self.versions();
        // Nearly all reads are at the latest revision.
        match versions.last() {
            Some(newest) if newest.modified <= revision => self.latest(),
            _ => {
                let older = versions.partition_point(|version| version.modified <= revision);
                versions.get(older.checked_sub(1)?).filter(|version| !version.is_tombstone())
            }
        }
    }

    /// Returns the changes made in `revision`.
    pub(crate) fn changes_of(&self, revision: Revision) -> &[Version] {
        let versions = self.versions();
        let from = versions.partition_point(|version| version.modified < revision);
        let to = versions.partition_point(|version| version.modified <= revision);
        versions.get(from..to).unwrap_or_default()
    }

    /// Adds the newest version.
    pub(crate) fn push(&mut self, version: Version) {
        self.add(self.versions().len(), version);
    }

    /// Adds a version that need not be the newest.
    pub(crate) fn insert(&mut self, version: Version) {
        self.add(
            self.versions().partition_point(|other| other.position() < version.position()),
            version,
        );
    }

    fn add(&mut self, index: usize, version: Version) {
        let mut versions = match self {
            Self::One(only) => vec![only.clone()],
            Self::Many(versions) => take(versions).into_vec(),
        };
        versions.reserve_exact(1);
        versions.insert(index, version);
        *self = Self::Many(versions.into());
    }

    /// Returns the number of oldest versions that are invisible at `floor` (the oldest revision
    /// that must stay readable) and later. The newest version at or before `floor` is kept, unless
    /// it is a deletion before `floor` (etcd `server/storage/mvcc/key_index.go`, `doCompact`; since
    /// 3.4.34 a deletion at `floor` itself is kept).
    pub(crate) fn obsolete_count(&self, floor: Revision) -> usize {
        let versions = self.versions();
        let after = versions.partition_point(|version| version.modified <= floor);
        let newest = after.checked_sub(1).and_then(|index| versions.get(index));
        let is_retained =
            newest.is_some_and(|newest| !newest.is_tombstone() || newest.modified == floor);
        after - usize::from(is_retained)
    }

    /// Removes the versions that are invisible at `floor` and later, calling `on_removed` for each.
    /// Returns whether any version remains.
    pub(crate) fn trim(&mut self, floor: Revision, mut on_removed: impl FnMut(&Version)) -> bool {
        let versions = self.versions();
        let keep_from = self.obsolete_count(floor);
        versions.iter().take(keep_from).for_each(&mut on_removed);
        if keep_from == versions.len() {
            return false;
        }
        if let Self::Many(versions) = self
            && keep_from > 0
        {
            let retained = take(versions).into_vec().split_off(keep_from);
            *self = match <[Version; 1]>::try_from(retained) {
                Ok([only]) => Self::One(only),
                Err(retained) => Self::Many(retained.into()),
            };
        }
        true
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn history_is_two_words() {
        assert_eq!(size_of::<super::History>(), 2 * size_of::<usize>());
    }
}
