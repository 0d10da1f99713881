//! Iterates over the versions of a state in revision order, in steps between which commands can be
//! applied.
//!
//! `generation` identifies the state's contents. It changes when a snapshot replaces them, which
//! ends the iteration with an error.

use std::sync::Arc;

use bytes::Bytes;

use super::super::mvcc::{History, Key, Mvcc, Version};
use super::super::types::{KeyRange, Revision};
use super::transfer::StateReplaced;
use super::{READ_STEP, State};

/// An iterator over the versions up to a revision. Its owner must pin them against compaction.
#[derive(Debug)]
pub(super) struct VersionIter {
    state: Arc<State>,
    generation: u64,
    /// The compaction revision, while the versions that it retained have yet to be read.
    floor: Option<Revision>,
    /// The next revision to read and, below, the last.
    from: Revision,
    to: Revision,
    batch: std::vec::IntoIter<Version>,
}

impl VersionIter {
    /// Iterates over all versions up to `to` that survive a compaction at `floor`, in the given
    /// generation of the contents.
    pub(super) fn surviving(
        state: Arc<State>,
        generation: u64,
        floor: Revision,
        to: Revision,
    ) -> Self {
        let floor = floor.max(0);
        let iter = Self::after(state, generation, floor, to);
        Self { floor: (floor > 0).then_some(floor), ..iter }
    }

    /// Iterates over the versions after `from` and up to `to`.
    pub(super) fn after(state: Arc<State>, generation: u64, from: Revision, to: Revision) -> Self {
        let batch = Vec::new().into_iter();
        Self { state, generation, floor: None, from: from + 1, to, batch }
    }

    /// Reads the next batch of versions.
    fn read_batch(&mut self) -> Result<(), StateReplaced> {
        let mut batch = Vec::new();
        if let Some(floor) = self.floor.take() {
            batch = self.retained(floor)?;
        } else {
            let (from, to) = (self.from, self.to);
            self.from = self.with_mvcc(|mvcc| {
                mvcc.versions_since(from, to, READ_STEP, |version| batch.push(version.clone()))
            })?;
        }
        self.batch = batch.into_iter();
        Ok(())
    }

    /// Returns the versions at or before `floor` that the compaction retained, at most one per key.
    fn retained(&self, floor: Revision) -> Result<Vec<Version>, StateReplaced> {
        let all_keys = KeyRange { key: Bytes::new(), end: Bytes::from_static(&[0]) };
        let mut versions = Vec::new();
        let mut next = Some(Key::new(&[]));
        while let Some(from) = next.take() {
            next = self.with_mvcc(|mvcc| {
                for (visited, (key, history)) in mvcc.histories(&all_keys, Some(&from)).enumerate()
                {
                    if visited == READ_STEP {
                        return Some(key.clone());
                    }
                    versions.extend(retained_version(history, floor).cloned());
                }
                None
            })?;
        }
        versions.sort_unstable_by_key(|version: &Version| version.position());
        Ok(versions)
    }

    fn with_mvcc<R>(&self, read: impl FnOnce(&Mvcc) -> R) -> Result<R, StateReplaced> {
        Ok(read(&self.state.contents_of(self.generation)?.mvcc))
    }
}

impl Iterator for VersionIter {
    type Item = Result<Version, StateReplaced>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(version) = self.batch.next() {
                return Some(Ok(version));
            }
            if self.floor.is_none() && self.from > self.to {
                return None;
            }
            if let Err(replaced) = self.read_batch() {
                // End the iteration.
                (self.floor, self.from) = (None, self.to + 1);
                return Some(Err(replaced));
            }
        }
    }
}

/// Returns the version at or before `floor` that a compaction at `floor` retains.
fn retained_version(history: &History, floor: Revision) -> Option<&Version> {
    let oldest = history.versions().get(history.obsolete_count(floor))?;
    (oldest.modified <= floor).then_some(oldest)
}
