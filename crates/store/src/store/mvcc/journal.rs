//! All changes in revision order. Watch catch-up and compaction iterate over this journal, so they
//! never visit unchanged keys.

use std::collections::VecDeque;

use super::super::types::Revision;
use super::Version;

/// The number of changes per chunk. The journal grows and shrinks by whole chunks and is never
/// reallocated.
const CHUNK: usize = 1024;

/// All changes since the last compaction, that revision included.
#[derive(Debug, Default)]
pub(crate) struct ChangeJournal {
    chunks: VecDeque<VecDeque<Version>>,
}

impl ChangeJournal {
    /// Appends a change. Revisions must not decrease.
    pub(crate) fn push(&mut self, change: Version) {
        match self.chunks.back_mut() {
            Some(chunk) if chunk.len() < CHUNK => chunk.push_back(change),
            _ => {
                // Start a new chunk, because a full chunk that was partly popped would grow again.
                let mut chunk = VecDeque::with_capacity(CHUNK);
                chunk.push_back(change);
                self.chunks.push_back(chunk);
            }
        }
    }

    /// Returns the oldest change.
    pub(crate) fn front(&self) -> Option<&Version> {
        self.chunks.front().and_then(VecDeque::front)
    }

    /// Removes and returns the oldest change.
    pub(crate) fn pop_front(&mut self) -> Option<Version> {
        let chunk = self.chunks.front_mut()?;
        let change = chunk.pop_front();
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
        change
    }

    /// Iterates over the changes at and after `revision`, oldest first, skipping the first `skip`.
    pub(crate) fn since(&self, revision: Revision, skip: usize) -> impl Iterator<Item = &Version> {
        let mut first = self
            .chunks
            .partition_point(|chunk| chunk.back().is_some_and(|change| change.modified < revision));
        let mut offset = skip
            + self
                .chunks
                .get(first)
                .map_or(0, |chunk| chunk.partition_point(|change| change.modified < revision));
        while let Some(chunk) = self.chunks.get(first).filter(|chunk| offset >= chunk.len()) {
            offset -= chunk.len();
            first += 1;
        }
        self.chunks
            .iter()
            .skip(first)
            .enumerate()
            .flat_map(move |(index, chunk)| chunk.range(if index == 0 { offset.. } else { 0.. }))
    }
}
