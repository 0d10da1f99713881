//! Reads a range in chunks, so that neither side must hold the whole result in memory.
//!
//! `pin` protects the revision being read from compaction. `generation` identifies the state's
//! contents and changes when a snapshot replaces them.

use std::borrow::Cow;
use std::sync::Arc;

use super::super::mvcc::Scan;
use super::super::types::{KeyValue, RangeQuery, RangeResult, StoreError};
use super::State;
use super::pins::RevisionPin;

/// The number of keys visited before releasing the lock.
const STEP: usize = 32;

/// The approximate size of a chunk in bytes.
const CHUNK_BYTES: usize = 1024 * 1024;

/// A key-ordered query in progress at one revision.
pub struct RangeCursor {
    state: Arc<State>,
    /// `None` after the last chunk was returned.
    scan: Option<Scan<'static>>,
    generation: u64,
    pin: RevisionPin,
}

/// A chunk of the result.
#[derive(Debug)]
pub enum RangeChunk {
    /// Some pairs; more will follow.
    Pairs(Vec<KeyValue>),
    /// The last pairs, together with the final metadata.
    Last(RangeResult),
}

impl RangeCursor {
    pub(super) fn open(state: &Arc<State>, query: RangeQuery) -> Result<Self, StoreError> {
        state.count_ranges(1);
        let contents = state.contents.read();
        let scan = Scan::new(Cow::Owned(query), &contents.mvcc, contents.mvcc.revision())?;
        let (generation, pin) = (contents.generation, contents.pins.pin(scan.revision()));
        Ok(Self { state: Arc::clone(state), scan: Some(scan), generation, pin })
    }

    /// Returns the next chunk, or `None` after the last.
    ///
    /// # Errors
    /// Fails if a snapshot was installed that no longer contains the revision.
    pub fn next_part(&mut self) -> Result<Option<RangeChunk>, StoreError> {
        let Some(mut scan) = self.scan.take() else { return Ok(None) };
        let (mut seen, mut bytes) = (0, 0);
        loop {
            let contents = self.state.contents.read();
            if contents.generation != self.generation {
                // The new state has the same history, provided that it reaches back to this
                // revision.
                if scan.revision() < contents.mvcc.compact_revision() {
                    return Err(StoreError::Compacted);
                }
                self.generation = contents.generation;
                drop(std::mem::replace(&mut self.pin, contents.pins.pin(scan.revision())));
            }
            if scan.step(&contents.mvcc, STEP) {
                return Ok(Some(RangeChunk::Last(scan.finish())));
            }
            drop(contents);
            let new_pairs = scan.collected().iter().skip(seen);
            bytes += new_pairs.map(|pair| pair.key.len() + pair.value.len()).sum::<usize>();
            seen = scan.collected().len();
            // Kubernetes stops reading at a full page, so its last pairs must come with the header.
            if bytes >= CHUNK_BYTES && !scan.is_full() {
                let pairs = scan.take();
                self.scan = Some(scan);
                return Ok(Some(RangeChunk::Pairs(pairs)));
            }
        }
    }
}
