//! Tracks the location of each entry: in memory, in a segment, or both. Performs no I/O.

use std::collections::VecDeque;

use bytes::Bytes;

/// The location of an entry's record on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLocation {
    /// The segment.
    pub(super) segment: u64,
    /// Offset of the record; segments are below 4 GiB.
    pub(super) offset: u32,
    /// Payload size in bytes.
    pub(super) len: u32,
}

/// The locations of all written entries, in log order.
#[derive(Debug, Default)]
pub(super) struct EntryLocations {
    first: u64,
    /// Offset and payload size of each entry.
    offsets: VecDeque<(u32, u32)>,
    /// The segments that hold the entries, as pairs of first entry index and segment number.
    segments: VecDeque<(u64, u64)>,
    /// The total payload size in bytes.
    bytes: u64,
}

impl EntryLocations {
    /// Creates an empty list whose first entry will have index `next`.
    pub(super) fn starting_at(next: u64) -> Self {
        Self { first: next, ..Self::default() }
    }

    /// Returns the first index with a known location.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    fn end(&self) -> u64 {
        self.first + self.offsets.len() as u64
    }

    /// Returns the total payload size in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn push(&mut self, location: EntryLocation) {
        self.bytes += u64::from(location.len);
        if self.segments.back().is_none_or(|(_, segment)| *segment != location.segment) {
            self.segments.push_back((self.end(), location.segment));
        }
        self.offsets.push_back((location.offset, location.len));
    }

    /// Removes the entries from `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        let keep = next.saturating_sub(self.first);
        let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.offsets.len());
        self.bytes -= self.offsets.drain(keep..).map(|(_, len)| u64::from(len)).sum::<u64>();
        self.first = self.first.min(next);
        self.segments.retain(|(first, _)| *first < next && keep > 0);
    }

    /// Removes the entries up to and including `index`.
    pub(super) fn purge(&mut self, index: u64) {
        let first = index.saturating_add(1);
        if first >= self.end() {
            self.offsets.clear();
            self.segments.clear();
            self.bytes = 0;
        } else {
            let removed = usize::try_from(first.saturating_sub(self.first)).unwrap_or(0);
            let removed = self.offsets.drain(..removed.min(self.offsets.len()));
            self.bytes -= removed.map(|(_, len)| u64::from(len)).sum::<u64>();
        }
        self.first = self.first.max(first);
        while self.segments.get(1).is_some_and(|(first, _)| *first <= self.first) {
            self.segments.pop_front();
        }
    }

    pub(super) fn get(&self, index: u64) -> Option<EntryLocation> {
        let position = index.checked_sub(self.first)?;
        let (offset, len) = *self.offsets.get(usize::try_from(position).ok()?)?;
        let segment_count = self.segments.partition_point(|(first, _)| *first <= index);
        let (_, segment) = *self.segments.get(segment_count.checked_sub(1)?)?;
        Some(EntryLocation { segment, offset, len })
    }

    /// Returns the oldest segment that still holds a live entry.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.segments.front().map(|(_, segment)| *segment)
    }
}

/// A cache of the newest entries, up to the end of the log. Entries that are not yet on disk are
/// never evicted.
#[derive(Debug)]
pub(super) struct EntryCache {
    first: u64,
    entries: VecDeque<CachedEntry>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct CachedEntry {
    payload: Bytes,
    /// The sequence number of the operation that appended the entry.
    operation: u64,
}

impl EntryCache {
    pub(super) fn new(next: u64, bytes_max: usize) -> Self {
        Self { first: next, entries: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn push(&mut self, payload: Bytes, operation: u64) {
        self.bytes += payload.len();
        self.entries.push_back(CachedEntry { payload, operation });
    }

    pub(super) fn get(&self, index: u64) -> Option<&Bytes> {
        let position = index.checked_sub(self.first)?;
        self.entries.get(usize::try_from(position).ok()?).map(|cached| &cached.payload)
    }

    /// Removes the entries from `next` on.
    pub(super) fn truncate(&mut self, next: u64) {
        while self.first + self.entries.len() as u64 > next {
            match self.entries.pop_back() {
                Some(removed) => self.bytes -= removed.payload.len(),
                None => self.first = next,
            }
        }
    }

    /// Removes the entries up to and including `index`. `next` is the new end of the log.
    pub(super) fn purge(&mut self, index: u64, next: u64) {
        while self.first <= index && self.pop_front() {}
        if self.entries.is_empty() {
            self.first = next;
        }
    }

    /// Evicts the oldest entries until the rest fits in `bytes_max`. Only entries already on disk
    /// are evicted: `written` is the sequence number of the last operation that was written.
    pub(super) fn evict(&mut self, written: u64) {
        while self.bytes > self.bytes_max
            && self.entries.front().is_some_and(|oldest| oldest.operation <= written)
        {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) -> bool {
        let Some(removed) = self.entries.pop_front() else { return false };
        self.bytes -= removed.payload.len();
        self.first += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn slots_match_a_map_model(
            calls in prop::collection::vec((0_u8..8, 0_u64..30), 0..60),
        ) {
            let (mut slots, mut model) = (EntryLocations::starting_at(5), BTreeMap::new());
            let (mut next, mut segment) = (5, 0);
            for (offset, (call, index)) in (0..).zip(calls) {
                match call {
                    0 => {
                        slots.truncate(index);
                        model.retain(|position, _| *position < index);
                        next = next.min(index);
                    }
                    1 => {
                        slots.purge(index);
                        model.retain(|position, _| *position > index);
                        next = next.max(index + 1);
                    }
                    _ => {
                        segment += u64::from(call < 4);
                        let location = EntryLocation { segment, offset, len: offset + 1 };
                        slots.push(location);
                        model.insert(next, location);
                        next += 1;
                    }
                }
                for index in 0..100 {
                    prop_assert_eq!(slots.get(index), model.get(&index).copied());
                }
                let oldest = model.values().next().map(|location| location.segment);
                prop_assert_eq!(slots.oldest_segment(), oldest);
                let bytes: u64 = model.values().map(|location| u64::from(location.len)).sum();
                prop_assert_eq!(slots.bytes(), bytes);
            }
        }
    }
}
