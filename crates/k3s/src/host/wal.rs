//! Reads the last position of an etcd member's log from its WAL files, whether or not etcd is
//! running.
//!
//! The format is that of etcd's `server/storage/wal`: segments of records, each with an 8-byte
//! length (whose top byte encodes the padding) and a `walpb.Record` whose CRC-32C is chained across
//! records. As in etcd, everything after the first incomplete record is ignored, and a
//! complete record that is invalid is an error.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use k3sup_rs_cluster::restore::LogEnd;
use prost::Message;

/// The directory of the WAL segments, relative to K3s's data directory.
const SEGMENTS: &str = "server/db/etcd/member/wal";

/// The maximum record size to read. etcd's own limit is far lower.
const RECORD_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The unit in which a disk writes.
const SECTOR_BYTES: usize = 512;

const ENTRY: i64 = 2;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// `walpb.Record`.
#[derive(Clone, PartialEq, Eq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// The fields of `raftpb.Entry` that give its position in the log.
#[derive(Clone, PartialEq, Eq, Message)]
struct Entry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

/// `walpb.Snapshot`: the position up to which the log is covered by a snapshot.
#[derive(Clone, PartialEq, Eq, Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The positions of the last entry and the last snapshot in a segment.
#[derive(Clone, Copy, Debug, Default)]
struct SegmentEnd {
    entry: Option<LogEnd>,
    snapshot: Option<LogEnd>,
}

/// Returns the last log position of the server with this data directory, or `None` if it has no
/// log. Blocks the thread.
pub(super) fn log_end(data_dir: &Path) -> io::Result<Option<LogEnd>> {
    let Some(segments) = segments(&data_dir.join(SEGMENTS))? else { return Ok(None) };
    let mut positions = SegmentEnd::default();
    for segment in segments.iter().rev() {
        let segment_end = read_segment(segment)?;
        positions.entry = segment_end.entry;
        positions.snapshot = positions.snapshot.max(segment_end.snapshot);
        if positions.entry.is_some() {
            break;
        }
    }
    // A member that received a snapshot has no entries before that snapshot.
    let by_index = |end: &LogEnd| end.index;
    let end = positions.entry.into_iter().chain(positions.snapshot).max_by_key(by_index);
    Ok(Some(end.unwrap_or_default()))
}

/// Returns the segments, oldest first (their names start with a sequence number), or `None` if
/// there is no log.
fn segments(dir: &Path) -> io::Result<Option<Vec<PathBuf>>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut segments = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            segments.push(path);
        }
    }
    segments.sort();
    Ok((!segments.is_empty()).then_some(segments))
}

fn read_segment(path: &Path) -> io::Result<SegmentEnd> {
    let damage = |offset: u64| {
        let message = format!("{} is damaged at byte {offset}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let (mut file, mut remaining) = (BufReader::new(file), size);
    let mut positions = SegmentEnd::default();
    let mut crc = 0;
    while let Some((bytes, record)) = read_record(&mut file, &mut remaining)? {
        let is_valid =
            |it: &Record| it.kind == CRC || it.crc == crc32c::crc32c_append(crc, &it.data);
        let Some(record) = record.filter(is_valid) else {
            let offset = size - remaining - bytes.len() as u64;
            return if is_torn(&bytes, offset) { Ok(positions) } else { Err(damage(offset)) };
        };
        crc = record.crc;
        match record.kind {
            ENTRY => {
                let Ok(entry) = Entry::decode(record.data.as_slice()) else { break };
                positions.entry = Some(LogEnd { term: entry.term, index: entry.index });
            }
            SNAPSHOT => {
                let Ok(snapshot) = Snapshot::decode(record.data.as_slice()) else { break };
                positions.snapshot = Some(LogEnd { term: snapshot.term, index: snapshot.index });
            }
            _ => {}
        }
    }
    // A segment gets its name only after its first records are durable. It is empty after etcd has tried to repair it.
    if remaining == size { Err(damage(0)) } else { Ok(positions) }
}

/// Returns whether one of the sectors of the record at `offset` was never written.
fn is_torn(record: &[u8], offset: u64) -> bool {
    let first_bytes = SECTOR_BYTES - usize::try_from(offset).unwrap_or(0) % SECTOR_BYTES;
    let (first, rest) = record.split_at(first_bytes.min(record.len()));
    rest.chunks(SECTOR_BYTES).chain([first]).any(|part| part.iter().all(|byte| *byte == 0))
}

/// Reads the next record's bytes, and decodes them if possible. Returns `None` at the end of the
/// segment or at a truncated record.
fn read_record(
    file: &mut impl Read,
    remaining: &mut u64,
) -> io::Result<Option<(Vec<u8>, Option<Record>)>> {
    let Some(rest) = remaining.checked_sub(8) else { return Ok(None) };
    let mut head = [0; 8];
    file.read_exact(&mut head)?;
    let head = u64::from_le_bytes(head);
    let upper = head >> 56;
    let length = head & (u64::MAX >> 8);
    let padding = if upper & 0x80 == 0 { 0 } else { upper & 0x7 };
    // Segments are preallocated and contain zeros until they are written.
    if length == 0 || length + padding > rest.min(RECORD_BYTES_MAX) {
        return Ok(None);
    }
    *remaining = rest - length - padding;
    let mut bytes = vec![0; usize::try_from(length + padding).unwrap_or(0)];
    file.read_exact(&mut bytes)?;
    let record = bytes.get(..usize::try_from(length).unwrap_or(0)).unwrap_or_default();
    let record = Record::decode(record).ok();
    Ok(Some((bytes, record)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(out: &mut Vec<u8>, crc: &mut u32, kind: i64, data: &[u8]) {
        if kind != CRC {
            *crc = crc32c::crc32c_append(*crc, data);
        }
        let record = Record { kind, crc: *crc, data: data.to_vec() }.encode_to_vec();
        let padding = (8 - record.len() % 8) % 8;
        let upper = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        out.extend((record.len() as u64 | upper << 56).to_le_bytes());
        out.extend(record);
        out.extend(vec![0; padding]);
    }

    fn entry(term: u64, index: u64) -> Vec<u8> {
        Entry { term, index }.encode_to_vec()
    }

    fn put(dir: &Path, name: &str, bytes: &[u8]) {
        let dir = dir.join(SEGMENTS);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join(name), bytes).unwrap();
    }

    fn end(dir: &Path) -> Option<(u64, u64)> {
        log_end(dir).unwrap().map(|end| (end.term, end.index))
    }

    #[test]
    fn log_end_is_the_last_complete_entry() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        assert_eq!(end(root), None);
        let (mut first, mut crc) = (Vec::new(), 0);
        frame(&mut first, &mut crc, CRC, b"");
        frame(&mut first, &mut crc, 1, b"metadata");
        frame(&mut first, &mut crc, SNAPSHOT, &Snapshot { index: 5, term: 2 }.encode_to_vec());
        put(root, "0000000000000000-0000000000000000.wal", &first);
        assert_eq!(end(root), Some((2, 5)), "the received snapshot covers the whole log");
        for index in 6..9 {
            frame(&mut first, &mut crc, ENTRY, &entry(2, index));
        }
        // An entry from a new leader overwrites an existing one.
        frame(&mut first, &mut crc, ENTRY, &entry(3, 7));
        put(root, "0000000000000000-0000000000000000.wal", &first);
        assert_eq!(end(root), Some((3, 7)));
        let mut second = Vec::new();
        frame(&mut second, &mut crc, CRC, b"");
        put(root, "0000000000000001-0000000000000008.wal", &second);
        assert_eq!(end(root), Some((3, 7)), "a new segment is empty at first");
        frame(&mut second, &mut crc, ENTRY, &entry(3, 8));
        let whole = second.len();
        frame(&mut second, &mut crc, ENTRY, &entry(3, 9));
        let mut bytes = second.clone();
        bytes.resize(100_000, 0);
        put(root, "0000000000000001-0000000000000008.wal", &bytes);
        assert_eq!(end(root), Some((3, 9)));
        // The last record is truncated, corrupted or torn.
        put(root, "0000000000000001-0000000000000008.wal", &second[..second.len() - 8]);
        assert_eq!(end(root), Some((3, 8)));
        bytes[whole + 12] ^= 1;
        for damaged in [bytes.as_slice(), b"no record at all", b""] {
            put(root, "0000000000000001-0000000000000008.wal", damaged);
            assert_eq!(log_end(root).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
        bytes[whole + 8..].fill(0);
        put(root, "0000000000000001-0000000000000008.wal", &bytes);
        assert_eq!(end(root), Some((3, 8)));
    }
}
