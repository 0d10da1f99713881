//! Entry checksums and the directory record that summarizes the checkpoint. Performs no I/O.

use bytes::{Buf as _, BufMut as _, Bytes};
use k3sup_rs_core::digest::Sha256;

use super::CheckpointMark;

/// The size of a checksum in bytes.
const CHECKSUM_BYTES: usize = 16;

/// The format version of the checkpoint.
const FORMAT: u32 = 2;

/// The size of the fixed-length fields of an encoded directory.
const FIXED_BYTES: usize = 76;

/// Returns the first half of the SHA-256 of the key length, key and value, as an integer.
pub(super) fn checksum(key: &[u8], value: &[u8]) -> u128 {
    let mut hash = Sha256::default();
    hash.update(&(key.len() as u64).to_le_bytes());
    hash.update(key);
    hash.update(value);
    let [first, _] = halves(&hash.finalize());
    first
}

fn halves(bytes: &[u8; 32]) -> [u128; 2] {
    let mut rest = bytes.as_slice();
    [rest.get_u128_le(), rest.get_u128_le()]
}

/// Prepends the checksum to an entry's value.
pub(super) fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(CHECKSUM_BYTES + value.len());
    out.put_u128_le(checksum(key, value));
    out.put_slice(value);
    out
}

/// Splits a sealed value into checksum and value without verifying it.
pub(super) fn split(mut sealed: &[u8]) -> Option<(u128, &[u8])> {
    (sealed.len() >= CHECKSUM_BYTES).then(|| (sealed.get_u128_le(), sealed))
}

/// Splits and verifies a sealed value. Returns `None` if the checksum does not match.
pub(super) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Option<(u128, &'a [u8])> {
    split(sealed).filter(|(sum, value)| *sum == checksum(key, value))
}

/// A summary of the checkpoint's contents. The sum is independent of entry order, so it can be
/// updated incrementally.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Directory {
    /// The number of index entries.
    pub(super) entries: u64,
    /// The sum of the entry checksums, modulo 2^128.
    pub(super) sum: u128,
    /// The number of records, both standalone and in blocks.
    pub(super) records: u64,
    /// The total size of the records' keys and values.
    pub(super) live_bytes: u64,
    /// The offset of the next block.
    pub(super) blocks_end: u64,
    /// The greatest key ever stored in a block. Any greater key is new.
    pub(super) last: Vec<u8>,
    /// The log position that the checkpoint covers, or `None` while the state is incomplete. Its
    /// `beside` field holds the state machine's opaque metadata.
    pub(super) mark: Option<CheckpointMark>,
}

impl Directory {
    /// Returns a copy with all counters and the sum reset to zero.
    pub(super) fn with_zero_counts(&self) -> Self {
        Self { entries: 0, sum: 0, records: 0, live_bytes: 0, ..self.clone() }
    }

    pub(super) fn add_entry(&mut self, sum: u128) {
        self.entries += 1;
        self.sum = self.sum.wrapping_add(sum);
    }

    /// Subtracts an entry. Like `remove_record`, returns `None` on underflow.
    pub(super) fn remove_entry(&mut self, sum: u128) -> Option<()> {
        self.entries = self.entries.checked_sub(1)?;
        self.sum = self.sum.wrapping_sub(sum);
        Some(())
    }

    /// Counts a record whose key and value total `bytes`.
    pub(super) fn add_record(&mut self, bytes: usize) {
        self.records += 1;
        self.live_bytes += bytes as u64;
    }

    pub(super) fn remove_record(&mut self, bytes: usize) -> Option<()> {
        self.records = self.records.checked_sub(1)?;
        self.live_bytes = self.live_bytes.checked_sub(bytes as u64)?;
        Some(())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mark = self.mark.clone().unwrap_or_default();
        let mut out = Vec::with_capacity(FIXED_BYTES + self.last.len() + mark.beside.len());
        out.put_u32_le(FORMAT);
        out.put_u32_le(u32::from(self.mark.is_some()));
        out.put_u64_le(self.entries);
        out.put_u128_le(self.sum);
        out.put_u64_le(self.records);
        out.put_u64_le(self.live_bytes);
        out.put_u64_le(self.blocks_end);
        out.put_u64_le(mark.index);
        out.put_u64_le(mark.term);
        out.put_u32_le(u32::try_from(self.last.len()).unwrap_or(u32::MAX));
        out.put_slice(&self.last);
        out.put_slice(&mark.beside);
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() < FIXED_BYTES || bytes.get_u32_le() != FORMAT {
            return None;
        }
        let complete = bytes.get_u32_le() == 1;
        let (entries, sum) = (bytes.get_u64_le(), bytes.get_u128_le());
        let (records, live_bytes) = (bytes.get_u64_le(), bytes.get_u64_le());
        let blocks_end = bytes.get_u64_le();
        let (index, term) = (bytes.get_u64_le(), bytes.get_u64_le());
        let last_len = usize::try_from(bytes.get_u32_le()).ok()?;
        let (last, metadata) = bytes.split_at_checked(last_len)?;
        let mark = CheckpointMark { index, term, beside: Bytes::copy_from_slice(metadata) };
        Some(Self {
            entries,
            sum,
            records,
            live_bytes,
            blocks_end,
            last: last.to_vec(),
            mark: complete.then_some(mark),
        })
    }
}
