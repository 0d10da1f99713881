//! Finds the watchers of a key without checking each one. Single keys and prefixes, which cover
//! nearly all watchers, are hashed; other distinct intervals are scanned in order.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use super::super::mvcc::contains;
use super::super::types::KeyRange;

/// The index of a watcher in the hub.
pub(super) type WatcherSlot = usize;

/// The kind of a range, which determines how it is looked up.
enum RangeKind {
    Key(Bytes),
    Prefix(Bytes),
    Interval(Bytes, Bytes),
}

impl RangeKind {
    fn from_range(range: &KeyRange) -> Self {
        match (range.key.as_ref(), range.end.as_ref()) {
            (_, []) => Self::Key(range.key.clone()),
            // All keys: the empty prefix.
            ([0], [0]) => Self::Prefix(Bytes::new()),
            (key, end) if is_prefix(key, end) => Self::Prefix(range.key.clone()),
            _ => Self::Interval(range.key.clone(), range.end.clone()),
        }
    }
}

/// Returns whether `[key, end)` is exactly the keys with the prefix `key`. In that case `end` is
/// `key` truncated after its last byte other than 0xff, with that byte incremented.
fn is_prefix(key: &[u8], end: &[u8]) -> bool {
    match (key.iter().rposition(|byte| *byte != 0xff), end.split_last()) {
        (Some(index), Some((last, head))) => {
            key.get(..index) == Some(head) && key.get(index).is_some_and(|byte| byte + 1 == *last)
        }
        _ => false,
    }
}

/// An index of watchers by key range.
#[derive(Debug, Default)]
pub(super) struct Fanout {
    keys: HashMap<Bytes, Vec<WatcherSlot>>,
    prefixes: HashMap<Bytes, Vec<WatcherSlot>>,
    /// The number of distinct prefixes of each length.
    lengths: BTreeMap<usize, usize>,
    intervals: BTreeMap<(Bytes, Bytes), Vec<WatcherSlot>>,
}

impl Fanout {
    /// Adds a watcher.
    pub(super) fn insert(&mut self, range: &KeyRange, slot: WatcherSlot) {
        match RangeKind::from_range(range) {
            RangeKind::Key(key) => self.keys.entry(key).or_default().push(slot),
            RangeKind::Prefix(prefix) => {
                let length = prefix.len();
                let slots = self.prefixes.entry(prefix).or_default();
                if slots.is_empty() {
                    *self.lengths.entry(length).or_default() += 1;
                }
                slots.push(slot);
            }
            RangeKind::Interval(key, end) => {
                self.intervals.entry((key, end)).or_default().push(slot);
            }
        }
    }

    /// Removes a watcher.
    pub(super) fn remove(&mut self, range: &KeyRange, slot: WatcherSlot) {
        match RangeKind::from_range(range) {
            RangeKind::Key(key) => {
                if remove_slot(self.keys.get_mut(&key), slot) {
                    self.keys.remove(&key);
                }
            }
            RangeKind::Prefix(prefix) => {
                if remove_slot(self.prefixes.get_mut(&prefix), slot) {
                    self.prefixes.remove(&prefix);
                    if let Some(count) = self.lengths.get_mut(&prefix.len()) {
                        *count -= 1;
                    }
                    self.lengths.retain(|_, count| *count > 0);
                }
            }
            RangeKind::Interval(key, end) => {
                let interval = (key, end);
                if remove_slot(self.intervals.get_mut(&interval), slot) {
                    self.intervals.remove(&interval);
                }
            }
        }
    }

    /// Calls `visit` for each watcher whose range contains `key`.
    pub(super) fn for_each_watcher(&self, key: &[u8], mut visit: impl FnMut(WatcherSlot)) {
        for slot in self.keys.get(key).into_iter().flatten() {
            visit(*slot);
        }
        for length in self.lengths.keys() {
            let Some(prefix) = key.get(..*length) else { break };
            for slot in self.prefixes.get(prefix).into_iter().flatten() {
                visit(*slot);
            }
        }
        for ((first, end), slots) in &self.intervals {
            if first.as_ref() > key {
                break;
            }
            let range = KeyRange { key: first.clone(), end: end.clone() };
            if contains(&range, key) {
                for slot in slots {
                    visit(*slot);
                }
            }
        }
    }
}

/// Removes one watcher and returns whether the list is now empty.
fn remove_slot(slots: Option<&mut Vec<WatcherSlot>>, slot: WatcherSlot) -> bool {
    slots.is_some_and(|slots| {
        slots.retain(|other| *other != slot);
        slots.is_empty()
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn some_range() -> impl Strategy<Value = KeyRange> {
        // Use few letters so that ranges and keys overlap, plus 0xff and 0 for the edge cases.
        let letter = || prop_oneof![Just(b'a'), Just(b'b'), Just(0xff), Just(0)];
        (vec(letter(), 1..4), vec(letter(), 0..4), 0..4).prop_map(|(key, end, kind)| {
            let end = match kind {
                0 => vec![],
                1 => vec![0],
                2 => {
                    let mut end = key.clone();
                    while end.last() == Some(&0xff) {
                        end.pop();
                    }
                    if let Some(last) = end.last_mut() {
                        *last += 1;
                    }
                    if end.is_empty() { vec![0] } else { end }
                }
                _ => end,
            };
            KeyRange { key: key.into(), end: end.into() }
        })
    }

    proptest! {
        #[test]
        fn finds_exactly_those_whose_range_holds_the_key(
            ranges in vec(some_range(), 1..20),
            gone in vec(any::<prop::sample::Index>(), 0..5),
            key in vec(prop_oneof![Just(b'a'), Just(b'b'), Just(b'c'), Just(0xff), Just(0)], 1..5),
        ) {
            let mut fanout = Fanout::default();
            for (slot, range) in ranges.iter().enumerate() {
                fanout.insert(range, slot);
            }
            let gone: Vec<_> = gone.iter().map(|index| index.index(ranges.len())).collect();
            for slot in &gone {
                fanout.remove(&ranges[*slot], *slot);
            }
            let expected: Vec<_> = (0..ranges.len())
                .filter(|slot| !gone.contains(slot) && contains(&ranges[*slot], &key))
                .collect();
            let mut visit = Vec::new();
            fanout.for_each_watcher(&key, |slot| visit.push(slot));
            visit.sort_unstable();
            prop_assert_eq!(visit, expected);
        }
    }

    #[test]
    fn prefixes_are_known_by_their_end() {
        assert!(is_prefix(b"a", b"b"));
        assert!(is_prefix(b"ab", b"ac"));
        assert!(is_prefix(b"a\xff", b"b"));
        assert!(!is_prefix(b"a", b"c"));
        assert!(!is_prefix(b"ab", b"b"));
        assert!(!is_prefix(b"\xff", b"\0"));
    }
}
