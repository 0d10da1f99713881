//! The binary format of a segment: the segment header, record headers and the state record.
//! Performs no I/O.
//!
//! docs/storage.md documents the format for other versions; keep it up to date.

use bytes::{BufMut as _, Bytes};

/// First bytes of every segment.
const MAGIC: [u8; 8] = *b"k3supWAL";
/// The format version that is written, and the newest that can be read.
pub(super) const FORMAT: u32 = 1;
/// The number of bytes that a disk writes atomically.
pub(super) const SECTOR: usize = 512;
/// The offset of a segment's first record. The header occupies its own sector.
pub(super) const DATA_START: usize = SECTOR;
/// The size of a record header. It divides [`SECTOR`] and records are aligned to it, so a header
/// never spans two sectors and is written atomically.
pub(super) const RECORD_HEADER: usize = 32;
/// The padding after a payload. It is non-zero and at least two bytes long, so that the last sector
/// of a complete record is never mistaken for an unwritten one.
const PAD: [u8; RECORD_HEADER + 2] = [0xA5; RECORD_HEADER + 2];

/// Returns the file name of a segment.
pub(super) fn segment_name(number: u64) -> String {
    format!("{number:016x}.wal")
}

/// Parses the segment number from a file name.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// The first sector of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// A random ID chosen when the log was created and stored in all its segments.
    pub(super) log_id: u64,
    /// The segment number, which starts at 1 and is never reused.
    pub(super) number: u64,
    /// The file's size in bytes.
    pub(super) bytes: u64,
}

/// A failure to decode a segment header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HeaderFault {
    /// Not written by this program, or damaged.
    Invalid(&'static str),
    /// Written by a newer version.
    Newer(u32),
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SECTOR);
        out.put_slice(&MAGIC);
        out.put_u32_le(FORMAT);
        out.put_u32_le(0);
        out.put_u64_le(self.log_id);
        out.put_u64_le(self.number);
        out.put_u64_le(self.bytes);
        out.resize(SECTOR - 4, 0);
        out.put_u32_le(crc32c::crc32c(&out));
        out
    }

    pub(super) fn decode(file: &[u8]) -> Result<Self, HeaderFault> {
        let too_short = HeaderFault::Invalid("the file is shorter than its header");
        let Some(sector) = file.get(..SECTOR) else { return Err(too_short) };
        let (Some(magic), Some(covered)) = (sector.get(..8), sector.get(..SECTOR - 4)) else {
            return Err(too_short);
        };
        if magic != MAGIC {
            return Err(HeaderFault::Invalid("the file does not start with the segment signature"));
        }
        if u32_at(sector, SECTOR - 4) != Some(crc32c::crc32c(covered)) {
            return Err(HeaderFault::Invalid("the segment header's checksum is wrong"));
        }
        match (u32_at(sector, 8), u64_at(sector, 16), u64_at(sector, 24), u64_at(sector, 32)) {
            (Some(FORMAT), Some(log_id), Some(number), Some(bytes)) => {
                Ok(Self { log_id, number, bytes })
            }
            (Some(newer), ..) => Err(HeaderFault::Newer(newer)),
            _ => Err(too_short),
        }
    }
}

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum WalRecordKind {
    /// The first record of every segment: the metadata accumulated from earlier segments, without
    /// their entries.
    State = 1,
    /// A log entry.
    Entry = 2,
    /// The log now ends before `index`.
    Truncate = 3,
    /// The vote.
    Vote = 4,
    /// Entries up to `index` are in a snapshot.
    Purge = 5,
    /// The last known commit position.
    Committed = 6,
    /// All preceding records are durable.
    Seal = 7,
    /// The log continues in the next segment, which exists.
    End = 8,
}

impl WalRecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::State,
            Self::Entry,
            Self::Truncate,
            Self::Vote,
            Self::Purge,
            Self::Committed,
            Self::Seal,
            Self::End,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == byte)
    }
}

/// The location of a record. It is part of the record's checksum, so bytes written for another
/// offset, segment or log are never valid here.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordLocation {
    pub(super) log_id: u64,
    pub(super) segment: u64,
    pub(super) offset: usize,
}

/// A record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) kind: WalRecordKind,
    /// The entry's index, or an index whose meaning depends on the [`WalRecordKind`].
    pub(super) index: u64,
    /// Payload size in bytes.
    pub(super) len: u32,
    payload_crc: u32,
    /// Whole sectors of the payload that are zero, see [`zero_sectors`].
    zero_sectors: u32,
    /// When this record was written, all of the segment before this offset was durable.
    pub(super) durable_before: usize,
}

impl RecordHeader {
    pub(super) fn new(
        kind: WalRecordKind,
        index: u64,
        payload: &[u8],
        offset: usize,
        durable_before: usize,
    ) -> Self {
        Self {
            kind,
            index,
            len: u32::try_from(payload.len()).unwrap_or(u32::MAX),
            payload_crc: crc32c::crc32c(payload),
            zero_sectors: zero_sectors(payload, offset + RECORD_HEADER),
            durable_before,
        }
    }

    pub(super) fn encode(&self, location: RecordLocation, out: &mut Vec<u8>) {
        let offset = out.len();
        out.put_u32_le(0);
        out.put_u32_le(self.payload_crc);
        out.put_u32_le(self.len);
        // Segments are below 4 GiB, see `WalOptions`.
        out.put_u32_le(u32::try_from(self.durable_before).unwrap_or(u32::MAX));
        out.put_u64_le(self.index);
        out.put_u32_le(self.zero_sectors);
        out.put_u32_le(u32::from(self.kind as u8));
        let crc = header_crc(location, out.get(offset + 4..).unwrap_or_default());
        if let Some(field) = out.get_mut(offset..offset + 4) {
            field.copy_from_slice(&crc.to_le_bytes());
        }
    }

    /// Decodes the header at `location.offset` of `segment`. Returns `None` if it is invalid.
    pub(super) fn decode(segment: &[u8], location: RecordLocation) -> Option<Self> {
        Self::decode_at(segment.get(location.offset..)?, location)
    }

    /// Decodes the header at the start of `bytes`, which are located at `location`. Returns `None`
    /// if it is invalid.
    pub(super) fn decode_at(bytes: &[u8], location: RecordLocation) -> Option<Self> {
        let bytes = bytes.get(..RECORD_HEADER)?;
        if u32_at(bytes, 0)? != header_crc(location, bytes.get(4..)?) {
            return None;
        }
        Some(Self {
            payload_crc: u32_at(bytes, 4)?,
            len: u32_at(bytes, 8)?,
            durable_before: usize::try_from(u32_at(bytes, 12)?).ok()?,
            index: u64_at(bytes, 16)?,
            zero_sectors: u32_at(bytes, 24)?,
            kind: WalRecordKind::from_byte(u8::try_from(u32_at(bytes, 28)?).ok()?)?,
        })
    }

    pub(super) fn payload_len(&self) -> usize {
        usize::try_from(self.len).unwrap_or(usize::MAX)
    }

    /// Returns whether `payload` matches the checksum.
    pub(super) fn matches(&self, payload: &[u8]) -> bool {
        crc32c::crc32c(payload) == self.payload_crc
    }

    /// Returns whether at least one sector of the record's body was never written. `body` is the
    /// padded payload, located at `start` in the file.
    pub(super) fn misses_sectors(&self, body: &[u8], start: usize) -> bool {
        let (_, sectors) = body.split_at(to_sector_end(start).min(body.len()));
        let zero_count = sectors.chunks(SECTOR).filter(|sector| is_zero(sector)).count();
        u32::try_from(zero_count).unwrap_or(u32::MAX) > self.zero_sectors
    }
}

fn header_crc(location: RecordLocation, fields: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&location.log_id.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &location.segment.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &(location.offset as u64).to_le_bytes());
    crc32c::crc32c_append(crc, fields)
}

/// Returns the number of bytes from `offset` to the end of its sector, or 0 at a sector boundary.
pub(super) fn to_sector_end(offset: usize) -> usize {
    offset.next_multiple_of(SECTOR) - offset
}

/// Whether all bytes are zero.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // Startup scans the unused megabytes of a segment, and comparing pages is much faster than
    // comparing bytes.
    static PAGE: [u8; 4096] = [0; 4096];
    bytes.chunks(PAGE.len()).all(|chunk| PAGE.starts_with(chunk))
}

/// Counts the whole sectors of a payload that are all zero. A sector lost in a power cut also reads
/// as zero, so this count distinguishes the two cases.
fn zero_sectors(payload: &[u8], start: usize) -> u32 {
    let (_, sectors) = payload.split_at(to_sector_end(start).min(payload.len()));
    let zero_count =
        sectors.as_chunks::<SECTOR>().0.iter().filter(|sector| is_zero(*sector)).count();
    u32::try_from(zero_count).unwrap_or(u32::MAX)
}

/// Returns the padding for a payload of `len` bytes.
pub(super) fn padding(len: usize) -> &'static [u8] {
    let pad = if len == 0 { 0 } else { (len + 2).next_multiple_of(RECORD_HEADER) - len };
    PAD.get(..pad).unwrap_or(&PAD)
}

/// Returns the size in the segment of a record with `len` bytes of payload.
pub(super) fn record_bytes(len: usize) -> usize {
    RECORD_HEADER + len + padding(len).len()
}

/// The metadata that a segment carries over from earlier segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WalMeta {
    /// First index that is not purged.
    pub(super) first: u64,
    /// The index that the next entry gets.
    pub(super) next: u64,
    /// The opaque marker that Raft passed with the last purge to identify the last purged entry.
    pub(super) marker: Option<Bytes>,
    /// The vote.
    pub(super) vote: Option<Bytes>,
    /// The last known commit position.
    pub(super) committed: Option<Bytes>,
}

impl WalMeta {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        out.put_u64_le(self.first);
        out.put_u64_le(self.next);
        for field in [&self.marker, &self.vote, &self.committed] {
            let len = field
                .as_ref()
                .map_or(u32::MAX, |bytes| u32::try_from(bytes.len()).unwrap_or(u32::MAX));
            out.put_u32_le(len);
            out.put_slice(field.as_deref().unwrap_or_default());
        }
        out.into()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        let (first, next) = (u64_at(payload, 0)?, u64_at(payload, 8)?);
        let mut rest = payload.get(16..)?;
        let mut fields = [None, None, None];
        for field in &mut fields {
            let len = u32_at(rest, 0)?;
            rest = rest.get(4..)?;
            if len != u32::MAX {
                let (bytes, after) = rest.split_at_checked(usize::try_from(len).ok()?)?;
                *field = Some(Bytes::copy_from_slice(bytes));
                rest = after;
            }
        }
        let [marker, vote, committed] = fields;
        rest.is_empty().then_some(Self { first, next, marker, vote, committed })
    }

    /// Applies a record to the metadata.
    pub(super) fn apply(
        &mut self,
        kind: WalRecordKind,
        index: u64,
        payload: &Bytes,
    ) -> Result<(), String> {
        match kind {
            WalRecordKind::State => {
                let state = Self::decode(payload).ok_or("the state record cannot be read")?;
                if state != *self {
                    return Err("the segment does not continue the previous segment".to_owned());
                }
            }
            WalRecordKind::Entry if index == self.next => self.next += 1,
            WalRecordKind::Entry => {
                return Err(format!("found entry {index} where entry {} was expected", self.next));
            }
            WalRecordKind::Truncate => self.next = self.next.min(index).max(self.first),
            WalRecordKind::Vote => self.vote = Some(payload.clone()),
            WalRecordKind::Committed => self.committed = Some(payload.clone()),
            WalRecordKind::Purge => {
                self.first = self.first.max(index.saturating_add(1));
                self.next = self.next.max(self.first);
                self.marker = Some(payload.clone());
            }
            WalRecordKind::Seal | WalRecordKind::End => {}
        }
        Ok(())
    }
}
