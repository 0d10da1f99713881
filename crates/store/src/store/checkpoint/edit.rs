//! Computes the index entries and new blocks that a transaction must write. This module only reads
//! the current data.
//!
//! A record whose key is greater than every key ever stored in a block goes into a new block; this
//! applies to versions, whose keys are their revisions. Any other record becomes a standalone index
//! entry. A key is therefore stored in at most one place, and blocks are ordered by key.
//!
//! The directory is the index entry that holds the checkpoint's totals. A sealed value is prefixed
//! with its checksum.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::block::{BlockBuilder, BlockEntry};
use super::digest::{Directory, seal, split, unseal};
use super::{Change, CheckpointError, CheckpointMark, damaged};

/// The index key of the directory.
pub(super) const DIRECTORY: &[u8] = b"d";
/// The prefix of a block's index key, which is followed by the key of its first record.
pub(super) const BLOCK: u8 = b'b';
/// The prefix of a standalone record's index key.
pub(super) const RECORD: u8 = b'r';

/// An index entry: its key and sealed value.
pub(super) type IndexPair = (Vec<u8>, Vec<u8>);

/// Read access to the current index and blocks.
pub(super) trait IndexReader {
    /// Returns the entry for `key`.
    fn entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CheckpointError>;

    /// Returns the last entry whose key is at most `key`.
    fn entry_before(&self, key: &[u8]) -> Result<Option<IndexPair>, CheckpointError>;

    /// Reads bytes from the block file.
    fn content(&self, offset: u64, len: u64) -> Result<Bytes, CheckpointError>;
}

/// The writes of one transaction. The blocks must be written before the entries.
#[derive(Debug, Default)]
pub(super) struct IndexChanges {
    /// The bytes to append to the block file.
    pub(super) content: Vec<u8>,
    /// The index entries to write or remove, including the directory.
    pub(super) entries: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The directory after these changes.
    pub(super) directory: Directory,
}

/// Translates record changes into changes to entries and blocks. If a key is changed more than
/// once, the last change wins. `mark` is the log position at which the changes complete the state,
/// or `None` if more batches follow.
pub(super) fn edit(
    reader: &dyn IndexReader,
    directory: &Directory,
    changes: &[Change],
    mark: Option<&CheckpointMark>,
) -> Result<IndexChanges, CheckpointError> {
    let changes: BTreeMap<&[u8], Option<&Bytes>> =
        changes.iter().map(|(key, value)| (key.as_slice(), value.as_ref())).collect();
    let directory = Directory { mark: mark.cloned(), ..directory.clone() };
    let pending = IndexChanges { directory, ..IndexChanges::default() };
    let mut edit = IndexEditor { reader, pending, builder: None, open_block: None };
    for (key, value) in changes {
        edit.apply_change(key, value)?;
    }
    edit.finish()
}

pub(super) fn prefixed(first: u8, key: &[u8]) -> Vec<u8> {
    [&[first], key].concat()
}

struct IndexEditor<'a> {
    reader: &'a dyn IndexReader,
    pending: IndexChanges,
    /// The block under construction.
    builder: Option<BlockBuilder>,
    /// The block that was searched for the previous key.
    open_block: Option<OpenBlock>,
}

/// An existing block whose records are being replaced or deleted.
struct OpenBlock {
    /// The index key of the block.
    key: Vec<u8>,
    /// The checksum of the block's current index entry.
    sum: u128,
    entry: BlockEntry,
    /// The position and size of each record, by key.
    positions: BTreeMap<Bytes, (u32, usize)>,
    is_changed: bool,
}

impl IndexEditor<'_> {
    /// Applies one change. Must be called in key order.
    fn apply_change(&mut self, key: &[u8], value: Option<&Bytes>) -> Result<(), CheckpointError> {
        if key > self.pending.directory.last.as_slice() {
            if let Some(value) = value {
                self.append(key, value);
            }
            return Ok(());
        }
        let record_key = prefixed(RECORD, key);
        let old = self.reader.entry(&record_key)?;
        match &old {
            Some(old) => self.subtract_record(key, old)?,
            None => self.mark_dead(key)?,
        }
        match value {
            Some(value) => {
                self.pending.directory.add_record(key.len() + value.len());
                self.write(record_key, value);
            }
            None if old.is_some() => self.pending.entries.push((record_key, None)),
            None => {}
        }
        Ok(())
    }

    /// Adds a new record to the block under construction.
    fn append(&mut self, key: &[u8], value: &[u8]) {
        match &mut self.builder {
            Some(builder) => builder.push(key, value),
            None => self.builder = Some(BlockBuilder::new(key, value)),
        }
        let directory = &mut self.pending.directory;
        directory.add_record(key.len() + value.len());
        directory.last.clear();
        directory.last.extend_from_slice(key);
        if self.builder.as_ref().is_some_and(BlockBuilder::is_full) {
            self.end_block();
        }
    }

    fn end_block(&mut self) {
        let Some(builder) = self.builder.take() else { return };
        let (first, entry, content) = builder.finish(self.pending.directory.blocks_end);
        self.pending.directory.blocks_end += entry.len;
        self.pending.content.extend_from_slice(&content);
        self.write(prefixed(BLOCK, &first), &entry.encode());
    }

    /// Writes an entry that is new or was already subtracted from the directory.
    fn write(&mut self, key: Vec<u8>, value: &[u8]) {
        let sealed = seal(&key, value);
        let (sum, _) = split(&sealed).unwrap_or_default();
        self.pending.directory.add_entry(sum);
        self.pending.entries.push((key, Some(sealed)));
    }

    /// Subtracts a standalone record from the directory's counters.
    fn subtract_record(&mut self, key: &[u8], old: &[u8]) -> Result<(), CheckpointError> {
        let (sum, value) = split(old).ok_or_else(|| damaged("an entry is too short"))?;
        let directory = &mut self.pending.directory;
        directory
            .remove_entry(sum)
            .and_then(|()| directory.remove_record(key.len() + value.len()))
            .ok_or_else(|| damaged("the index holds more data than its directory record declares"))
    }

    /// Marks the record as dead if it is stored in a block.
    fn mark_dead(&mut self, key: &[u8]) -> Result<(), CheckpointError> {
        let is_in_block = |open_block: &OpenBlock| *key <= *open_block.entry.last;
        if !self.open_block.as_ref().is_some_and(is_in_block) {
            self.close()?;
            self.open_block = self.open(key)?;
        }
        let Some(open_block) = &mut self.open_block else { return Ok(()) };
        let Some(&(number, bytes)) = open_block.positions.get(key) else { return Ok(()) };
        if !open_block.entry.mark_dead(number, bytes) {
            return Ok(());
        }
        open_block.is_changed = true;
        let removed = self.pending.directory.remove_record(bytes);
        removed.ok_or_else(|| {
            damaged("the index holds more records than its directory record declares")
        })
    }

    /// Opens the block whose key range contains `key`.
    fn open(&self, key: &[u8]) -> Result<Option<OpenBlock>, CheckpointError> {
        let Some((block_key, sealed)) = self.reader.entry_before(&prefixed(BLOCK, key))? else {
            return Ok(None);
        };
        let Some((&BLOCK, first)) = block_key.split_first() else { return Ok(None) };
        let (sum, entry) = read_entry(&block_key, &sealed)?;
        if *key > *entry.last {
            return Ok(None);
        }
        let content = self.reader.content(entry.offset, entry.len)?;
        let mut positions = BTreeMap::new();
        for (number, (key, value)) in (0..).zip(entry.read(first, content)?) {
            let bytes = key.len() + value.len();
            positions.insert(key, (number, bytes));
        }
        Ok(Some(OpenBlock { key: block_key, sum, entry, positions, is_changed: false }))
    }

    /// Writes or removes the index entry of the open block, if it changed.
    fn close(&mut self) -> Result<(), CheckpointError> {
        let Some(OpenBlock { key, sum, entry, is_changed: true, .. }) = self.open_block.take()
        else {
            return Ok(());
        };
        let removed = self.pending.directory.remove_entry(sum);
        removed.ok_or_else(|| {
            damaged("the index holds more entries than its directory record declares")
        })?;
        if entry.is_dead() {
            self.pending.entries.push((key, None));
        } else {
            self.write(key, &entry.encode());
        }
        Ok(())
    }

    fn finish(mut self) -> Result<IndexChanges, CheckpointError> {
        self.close()?;
        self.end_block();
        let directory = seal(DIRECTORY, &self.pending.directory.encode());
        self.pending.entries.push((DIRECTORY.to_vec(), Some(directory)));
        Ok(self.pending)
    }
}

/// Verifies and decodes a block's index entry. Returns its checksum and the entry.
pub(super) fn read_entry(key: &[u8], sealed: &[u8]) -> Result<(u128, BlockEntry), CheckpointError> {
    let (sum, value) =
        unseal(key, sealed).ok_or_else(|| damaged("an entry's checksum is wrong"))?;
    let entry = BlockEntry::decode(value).map_err(|error| damaged(&error.to_string()))?;
    Ok((sum, entry))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::block::records;
    use super::*;

    type State = BTreeMap<Vec<u8>, Bytes>;

    /// An index and blocks in memory.
    #[derive(Default)]
    struct Memory {
        index: BTreeMap<Vec<u8>, Vec<u8>>,
        blocks: Vec<u8>,
        directory: Directory,
    }

    impl IndexReader for Memory {
        fn entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CheckpointError> {
            Ok(self.index.get(key).cloned())
        }

        fn entry_before(&self, key: &[u8]) -> Result<Option<IndexPair>, CheckpointError> {
            let before = self.index.range(..=key.to_vec()).next_back();
            Ok(before.map(|(key, sealed)| (key.clone(), sealed.clone())))
        }

        fn content(&self, offset: u64, len: u64) -> Result<Bytes, CheckpointError> {
            let (from, len) = (usize::try_from(offset).unwrap(), usize::try_from(len).unwrap());
            Ok(Bytes::copy_from_slice(&self.blocks[from..from + len]))
        }
    }

    impl Memory {
        fn apply(&mut self, changes: &[Change], mark: Option<&CheckpointMark>) {
            let pending = edit(self, &self.directory, changes, mark).unwrap();
            self.blocks.extend_from_slice(&pending.content);
            assert_eq!(self.blocks.len() as u64, pending.directory.blocks_end);
            for (key, value) in pending.entries {
                match value {
                    Some(value) => drop(self.index.insert(key, value)),
                    None => assert!(
                        self.index.remove(&key).is_some(),
                        "removed an entry that does not exist"
                    ),
                }
            }
            self.directory = pending.directory;
        }

        /// Returns all records and asserts that the directory matches them.
        fn state(&self) -> State {
            let mut state = State::new();
            let mut counted = self.directory.with_zero_counts();
            let mut last_block = Vec::new();
            for (key, sealed) in &self.index {
                let Some((first, record_key)) = key.split_first().filter(|_| key != DIRECTORY)
                else {
                    continue;
                };
                let block_key = if *first == RECORD {
                    let (sum, value) = unseal(key, sealed).unwrap();
                    counted.add_entry(sum);
                    vec![(Bytes::copy_from_slice(record_key), Bytes::copy_from_slice(value))]
                } else {
                    let (sum, entry) = read_entry(key, sealed).unwrap();
                    counted.add_entry(sum);
                    assert!(last_block.as_slice() < record_key, "blocks follow each other");
                    last_block.clone_from(&entry.last);
                    let content = self.content(entry.offset, entry.len).unwrap();
                    assert!(entry.is_intact(record_key, &content));
                    let all = (0..).zip(records(content)).filter(|(at, _)| entry.is_live(*at));
                    let live: Vec<_> = all.map(|(_, record)| record.unwrap()).collect();
                    let bytes = live.iter().map(|(key, value)| (key.len() + value.len()) as u64);
                    assert_eq!(bytes.sum::<u64>(), entry.live_bytes);
                    assert!(!live.is_empty(), "a dead block is removed");
                    live
                };
                for (key, value) in block_key {
                    counted.add_record(key.len() + value.len());
                    assert_eq!(state.insert(key.to_vec(), value), None, "each key is stored once");
                }
            }
            assert_eq!(counted, self.directory);
            state
        }
    }

    /// Generates changes in which versions are appended and deleted anywhere, and other records are
    /// added and removed.
    fn change() -> impl Strategy<Value = (Option<u8>, Option<usize>)> {
        (proptest::option::weighted(0.5, 0u8..30), proptest::option::weighted(0.7, 0usize..20_000))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn stored_state_matches_the_last_writes(
            batches in proptest::collection::vec(proptest::collection::vec(change(), 0..25), 1..12),
            picks in proptest::collection::vec(0u8..100, 1..7),
        ) {
            let (mut memory, mut state, mut next) = (Memory::default(), State::new(), 0_u32);
            for (at, batch) in batches.into_iter().enumerate() {
                let mut changes: Vec<Change> = Vec::new();
                for (nth, (record_key, size)) in batch.into_iter().enumerate() {
                    let key = match (record_key, size) {
                        (Some(record_key), _) => vec![record_key],
                        (None, Some(_)) => {
                            next += 1;
                            [b"v", &next.to_be_bytes()[..]].concat()
                        }
                        (None, None) => {
                            let old = next * u32::from(picks[nth % picks.len()]) / 100;
                            [b"v", &old.to_be_bytes()[..]].concat()
                        }
                    };
                    let value = size.map(|size| Bytes::from(vec![u8::try_from(nth).unwrap(); size]));
                    match &value {
                        Some(value) => drop(state.insert(key.clone(), value.clone())),
                        None => drop(state.remove(&key)),
                    }
                    changes.push((key, value));
                }
                let mark = CheckpointMark { index: at as u64, ..CheckpointMark::default() };
                memory.apply(&changes, Some(&mark));
                prop_assert_eq!(memory.directory.mark.as_ref(), Some(&mark));
                prop_assert_eq!(&memory.state(), &state);
                let directory = memory.index.get(DIRECTORY).unwrap();
                let (_, kept) = unseal(DIRECTORY, directory).unwrap();
                prop_assert_eq!(Directory::decode(kept), Some(memory.directory.clone()));
            }
        }
    }

    #[test]
    fn versions_are_in_few_blocks_and_a_compaction_rewrites_none() {
        let mut memory = Memory::default();
        let key = |number: u32| [b"v", &number.to_be_bytes()[..]].concat();
        let value = Bytes::from(vec![7; 256]);
        for from in (0..1000).step_by(100) {
            let changes: Vec<Change> =
                (from..from + 100).map(|at| (key(at), Some(value.clone()))).collect();
            memory.apply(&changes, None);
        }
        assert_eq!(memory.directory.entries, 10);
        let before = memory.blocks.len();
        let forgotten: Vec<Change> = (0..950).map(|at| (key(at), None)).collect();
        memory.apply(&forgotten, None);
        assert_eq!((memory.directory.entries, memory.directory.records), (1, 50));
        assert_eq!(memory.blocks.len(), before);
    }

    #[test]
    fn corruption_is_detected_on_read() {
        let mut memory = Memory::default();
        let record = |key: &str| (key.as_bytes().to_vec(), Some(Bytes::from_static(b"1")));
        memory.apply(&[record("a"), record("b")], None);
        memory.blocks[1] ^= 1;
        let deleted = [(b"a".to_vec(), None)];
        let error = edit(&memory, &memory.directory, &deleted, None).unwrap_err();
        assert_eq!(error, damaged("a block's checksum is wrong"));
        memory.index.values_mut().for_each(|sealed| sealed[20] ^= 1);
        let error = edit(&memory, &memory.directory, &deleted, None).unwrap_err();
        assert_eq!(error, damaged("an entry's checksum is wrong"));
    }
}
