//! A block holds records that were written together, sorted by key. This module defines blocks and
//! their index entries, and performs no I/O.
//!
//! Blocks are immutable. A replaced or deleted record is marked dead in the index entry, so a
//! compaction writes a few bytes instead of a whole block.

use bytes::Bytes;

use super::digest::checksum;
use super::{CheckpointError, damaged};
use crate::store::codec::CodecError;
use crate::store::codec::wire::{Reader, Writer};

/// The size at which a block is closed. It bounds how much a deletion must read again.
pub(super) const BLOCK_BYTES: usize = 32 * 1024;

/// A block under construction.
pub(super) struct BlockBuilder {
    content: Writer,
    first: Vec<u8>,
    last: Vec<u8>,
    records: u32,
    live_bytes: u64,
}

impl BlockBuilder {
    /// Creates a block with its first record.
    pub(super) fn new(key: &[u8], value: &[u8]) -> Self {
        let content = Writer::with_capacity(BLOCK_BYTES);
        let mut new =
            Self { content, first: key.to_vec(), last: Vec::new(), records: 0, live_bytes: 0 };
        new.push(key, value);
        new
    }

    /// Adds a record, whose key must sort after all previous keys.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.content.bytes(key);
        self.content.bytes(value);
        self.records += 1;
        self.live_bytes += (key.len() + value.len()) as u64;
        self.last.clear();
        self.last.extend_from_slice(key);
    }

    pub(super) fn is_full(&self) -> bool {
        self.content.written() >= BLOCK_BYTES
    }

    /// Returns the first key, index entry and content of the block, to be stored at `offset`.
    pub(super) fn finish(self, offset: u64) -> (Vec<u8>, BlockEntry, Bytes) {
        let content = self.content.finish();
        let entry = BlockEntry {
            offset,
            len: content.len() as u64,
            checksum: checksum(&self.first, &content),
            records: self.records,
            live_bytes: self.live_bytes,
            last: self.last,
            dead: Vec::new(),
        };
        (self.first, entry, content)
    }
}

/// The index entry of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BlockEntry {
    /// The offset of the block and, below, its length.
    pub(super) offset: u64,
    pub(super) len: u64,
    /// The checksum of the first key and the content.
    checksum: u128,
    /// The number of records, including dead ones.
    pub(super) records: u32,
    /// The total size of the keys and values of live records.
    pub(super) live_bytes: u64,
    /// The greatest key in the block.
    pub(super) last: Vec<u8>,
    /// The positions of the dead records, in ascending order.
    dead: Vec<u32>,
}

impl BlockEntry {
    /// Returns whether all records of the block are dead.
    pub(super) fn is_dead(&self) -> bool {
        self.dead.len() as u64 >= u64::from(self.records)
    }

    pub(super) fn is_live(&self, number: u32) -> bool {
        self.dead.binary_search(&number).is_err()
    }

    /// Marks the record at position `number`, of size `bytes`, as dead. Returns whether it was
    /// live.
    pub(super) fn mark_dead(&mut self, number: u32, bytes: usize) -> bool {
        let Err(index) = self.dead.binary_search(&number) else { return false };
        self.dead.insert(index, number);
        self.live_bytes = self.live_bytes.saturating_sub(bytes as u64);
        true
    }

    /// Returns whether `content` matches the checksum.
    pub(super) fn is_intact(&self, first: &[u8], content: &[u8]) -> bool {
        self.checksum == checksum(first, content)
    }

    /// Returns the key and value of every record without copying. Fails if `content` is corrupt.
    pub(super) fn read(
        &self,
        first: &[u8],
        content: Bytes,
    ) -> Result<Vec<(Bytes, Bytes)>, CheckpointError> {
        if !self.is_intact(first, &content) {
            return Err(damaged("a block's checksum is wrong"));
        }
        let decoded: Result<_, CodecError> = records(content).collect();
        decoded.map_err(|error| damaged(&error.to_string()))
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::with_capacity(64 + self.last.len() + self.dead.len());
        out.unsigned(self.offset);
        out.unsigned(self.len);
        out.fixed(&self.checksum.to_le_bytes());
        out.unsigned(self.records.into());
        out.unsigned(self.live_bytes);
        out.bytes(&self.last);
        // Delta-encode the positions, which keeps the numbers small.
        let mut previous = 0;
        for &number in &self.dead {
            out.unsigned((number - previous).into());
            previous = number;
        }
        out.finish()
    }

    pub(super) fn decode(value: &[u8]) -> Result<Self, CodecError> {
        let mut value = Reader::new(Bytes::copy_from_slice(value));
        let number = |raw: u64| u32::try_from(raw).map_err(|_| CodecError::Number);
        let (offset, len) = (value.unsigned()?, value.unsigned()?);
        let checksum = u128::from_le_bytes(value.fixed()?);
        let (records, live_bytes) = (number(value.unsigned()?)?, value.unsigned()?);
        let last = value.bytes()?.to_vec();
        let mut dead: Vec<u32> = Vec::new();
        while value.remaining() > 0 {
            let previous = dead.last().copied().unwrap_or(0);
            let next =
                previous.checked_add(number(value.unsigned()?)?).ok_or(CodecError::Number)?;
            dead.push(next);
        }
        Ok(Self { offset, len, checksum, records, live_bytes, last, dead })
    }
}

/// Iterates over the keys and values of a block without copying.
pub(super) fn records(content: Bytes) -> impl Iterator<Item = Result<(Bytes, Bytes), CodecError>> {
    let mut content = Reader::new(content);
    std::iter::from_fn(move || {
        let has_more = content.remaining() > 0;
        has_more.then(|| Ok((content.bytes()?, content.bytes()?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_read_as_it_was_written() {
        let mut block = BlockBuilder::new(b"a", b"1");
        block.push(b"bb", b"");
        block.push(b"c", &[7; 300]);
        assert!(!block.is_full());
        let (first, mut entry, content) = block.finish(9);
        assert_eq!((&*first, &*entry.last, entry.records), (&b"a"[..], &b"c"[..], 3));
        assert_eq!((entry.offset, entry.live_bytes), (9, 2 + 2 + 301));
        assert!(entry.is_intact(&first, &content) && !entry.is_intact(b"b", &content));
        let found: Result<Vec<_>, _> = records(content.clone()).collect();
        let value = Bytes::from(vec![7; 300]);
        let expected = [("a", Bytes::from("1")), ("bb", Bytes::new()), ("c", value)];
        assert_eq!(found.unwrap(), expected.map(|(key, value)| (Bytes::from(key), value)));
        assert!(records(content.slice(..content.len() - 1)).any(|record| record.is_err()));

        assert!(entry.mark_dead(2, 301) && entry.mark_dead(0, 2) && !entry.mark_dead(2, 301));
        assert!(!entry.is_dead() && !entry.is_live(0) && entry.is_live(1) && !entry.is_live(2));
        assert_eq!(
            (entry.live_bytes, BlockEntry::decode(&entry.encode()).unwrap()),
            (2, entry.clone())
        );
        assert!(entry.mark_dead(1, 2) && entry.is_dead());
        assert_eq!(BlockEntry::decode(&entry.encode()).unwrap(), entry);
    }
}
