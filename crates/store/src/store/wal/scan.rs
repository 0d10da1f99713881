//! Scans the bytes of one segment for its records and classifies its tail. Performs no I/O.
//!
//! The hard part is interpreting what follows the last valid record. The writer guarantees that a
//! new segment is all zeros, that each group of records is written and fsynced before the next
//! starts, that a sector (512 bytes) is written atomically, and that a record header lies within
//! one sector and states how much of the segment was durable before it. A power cut can therefore
//! leave only:
//!
//! - zeros, which is a clean end; or
//! - a record of the last group with some sectors still zero, which is a torn write.
//!
//! Anything else is corruption: a header that is neither valid nor unwritten, a payload with a
//! wrong checksum but no missing sector, or a later record stating that this one was durable.

use bytes::Bytes;

use super::format::{
    DATA_START, RECORD_HEADER, RecordHeader, RecordLocation, SECTOR, SegmentHeader, WalRecordKind,
    is_zero, record_bytes,
};

/// A valid record.
#[derive(Clone, Debug)]
pub(super) struct WalRecord {
    pub(super) offset: usize,
    pub(super) kind: WalRecordKind,
    pub(super) index: u64,
    /// The payload size in bytes.
    pub(super) len: usize,
    /// A copy of the payload, so that the segment buffer can be freed. Empty for entries, which
    /// make up most of a segment and are read on demand.
    pub(super) payload: Bytes,
}

/// The state of a segment after its last valid record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SegmentTail {
    /// Nothing but zeros follows.
    Clean,
    /// A group that was being written during a power cut. Its remains end before `written_end`.
    Torn {
        /// Offset after the last byte that is not zero.
        written_end: usize,
    },
    /// Corruption that a power cut cannot explain.
    Damaged(String),
}

/// The result of scanning a segment.
#[derive(Debug)]
pub(super) struct SegmentScan {
    pub(super) records: Vec<WalRecord>,
    /// Offset after the last valid record.
    pub(super) end: usize,
    pub(super) tail: SegmentTail,
}

impl SegmentScan {
    /// Whether nothing was ever written after the header.
    pub(super) fn is_blank(&self) -> bool {
        self.records.is_empty() && self.tail == SegmentTail::Clean
    }

    /// Returns whether the log continues in the next segment.
    pub(super) fn is_ended(&self) -> bool {
        self.records.last().is_some_and(|record| record.kind == WalRecordKind::End)
    }
}

/// Scans a whole segment, whose header is known to be valid.
pub(super) fn scan(header: SegmentHeader, segment: &[u8]) -> SegmentScan {
    let location =
        |offset| RecordLocation { log_id: header.log_id, segment: header.number, offset };
    let mut records: Vec<WalRecord> = Vec::new();
    let mut end = DATA_START;
    let tail = loop {
        let has_end_record = records.last().is_some_and(|record| record.kind == WalRecordKind::End);
        let Some(record_header) =
            RecordHeader::decode(segment, location(end)).filter(|_| !has_end_record)
        else {
            break tail_without_header(segment, end);
        };
        let body_start = end + RECORD_HEADER;
        let next = end + record_bytes(record_header.payload_len());
        if next > segment.len() || record_header.durable_before > end {
            break SegmentTail::Damaged("a record does not fit into its segment".to_owned());
        }
        let body = segment.get(body_start..next).unwrap_or_default();
        let payload = body.get(..record_header.payload_len()).unwrap_or_default();
        if !record_header.matches(payload) {
            break if record_header.misses_sectors(body, body_start) {
                SegmentTail::Torn { written_end: written_end(segment, end) }
            } else {
                SegmentTail::Damaged("a record's checksum is wrong".to_owned())
            };
        }
        records.push(WalRecord {
            offset: end,
            kind: record_header.kind,
            index: record_header.index,
            len: payload.len(),
            payload: match record_header.kind {
                WalRecordKind::Entry => Bytes::new(),
                _ => Bytes::copy_from_slice(payload),
            },
        });
        end = next;
    };
    let tail = match tail {
        SegmentTail::Torn { .. } if proves_durable(segment, location, end) => SegmentTail::Damaged(
            "a record is missing although later records show that it was durable".to_owned(),
        ),
        other => other,
    };
    SegmentScan { records, end, tail }
}

/// Classifies the tail when there is no valid record header at `end`.
fn tail_without_header(segment: &[u8], end: usize) -> SegmentTail {
    let rest = segment.get(end..).unwrap_or_default();
    let (same_sector, later) = rest.split_at((SECTOR - end % SECTOR).min(rest.len()));
    if !is_zero(same_sector) {
        return SegmentTail::Damaged("a record header's checksum is wrong".to_owned());
    }
    if is_zero(later) {
        return SegmentTail::Clean;
    }
    SegmentTail::Torn { written_end: written_end(segment, end) }
}

/// Returns the offset after the last non-zero byte at or after `from`.
fn written_end(segment: &[u8], from: usize) -> usize {
    let rest = segment.get(from..).unwrap_or_default();
    from + rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns whether a later record states that the data at `end` was already durable.
fn proves_durable(segment: &[u8], location: impl Fn(usize) -> RecordLocation, end: usize) -> bool {
    (end + RECORD_HEADER..segment.len())
        .step_by(RECORD_HEADER)
        .filter_map(|offset| RecordHeader::decode(segment, location(offset)))
        .any(|later| later.durable_before > end)
}
