//! Recovers the write-ahead log at startup by reading all segments, oldest first.
//!
//! The `spare` is the empty next segment, which was prepared in advance. A segment is torn if a
//! power cut interrupted its last write.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::Arc;

use super::disk::{DiskFile, WalDisk};
use super::error::WalError;
use super::format::{
    DATA_START, FORMAT, HeaderFault, SegmentHeader, WalMeta, WalRecordKind, segment_name,
    segment_number,
};
use super::index::{EntryLocation, EntryLocations};
use super::scan::{SegmentScan, SegmentTail, scan};

/// The recovered segments and their metadata.
pub(super) struct Recovery {
    pub(super) log_id: u64,
    pub(super) meta: WalMeta,
    pub(super) locations: EntryLocations,
    pub(super) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// The number and size of the segment to continue in, and the offset of the next record.
    pub(super) current: (u64, u64, usize),
    /// The number and size of the prepared next segment.
    pub(super) spare: Option<(u64, u64)>,
}

struct Segment {
    header: SegmentHeader,
    file: Arc<dyn DiskFile>,
    scan: SegmentScan,
}

/// Reads all segments. Returns `None` if the log was never initialized.
pub(super) fn recover(disk: &dyn WalDisk) -> Result<Option<Recovery>, WalError> {
    let mut segments = read_segments(disk)?;
    // At most one prepared segment follows the last one in use.
    let spare = if segments.last().is_some_and(|last| last.scan.is_blank()) {
        segments.pop().map(|spare| (spare.header, spare.file))
    } else {
        None
    };
    let is_torn_at_start = |segment: &Segment| {
        segment.scan.records.is_empty() && matches!(segment.scan.tail, SegmentTail::Torn { .. })
    };
    let initialized = match segments.as_slice() {
        [] => spare.as_ref().is_some_and(|(header, _)| header.number != 1),
        [only] => !(only.header.number == 1 && is_torn_at_start(only)),
        _ => true,
    };
    if !initialized {
        return Ok(None);
    }
    let (meta, locations) = replay(disk, &segments)?;
    check_ends(disk, &segments, spare.is_some())?;
    let Some(last) = segments.last() else {
        return Err(damaged(disk, None, 0, "the segments that were in use are missing"));
    };
    repair_tail(disk, last)?;
    let mut current = (last.header.number, last.header.bytes, last.scan.end);
    let log_id = last.header.log_id;
    let mut spare_segment = spare.as_ref().map(|(header, _)| (header.number, header.bytes));
    if last.scan.is_ended()
        && let Some((number, bytes)) = spare_segment.take()
    {
        current = (number, bytes, DATA_START);
    }
    let mut files: BTreeMap<_, _> =
        segments.into_iter().map(|segment| (segment.header.number, segment.file)).collect();
    files.extend(spare.map(|(header, file)| (header.number, file)));
    Ok(Some(Recovery { log_id, meta, locations, files, current, spare: spare_segment }))
}

fn damaged(disk: &dyn WalDisk, segment: Option<u64>, offset: usize, reason: &str) -> WalError {
    let file = match segment {
        Some(number) => disk.path().join(segment_name(number)),
        None => disk.path().to_owned(),
    };
    WalError::Damaged { file, offset: offset as u64, reason: reason.to_owned() }
}

fn read_segments(disk: &dyn WalDisk) -> Result<Vec<Segment>, WalError> {
    let names = disk.list().map_err(WalError::io("list", disk.path()))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    let mut segments: Vec<Segment> = Vec::with_capacity(numbers.len());
    for number in numbers {
        let segment = read_segment(disk, number)?;
        if let Some(previous) = segments.last() {
            if previous.header.number + 1 != number {
                let missing = format!("segment {} is missing", segment_name(number - 1));
                return Err(damaged(disk, None, 0, &missing));
            }
            if previous.header.log_id != segment.header.log_id {
                return Err(damaged(disk, Some(number), 0, "the segment belongs to another log"));
            }
        }
        segments.push(segment);
    }
    Ok(segments)
}

fn read_segment(disk: &dyn WalDisk, number: u64) -> Result<Segment, WalError> {
    let name = segment_name(number);
    let path = disk.path().join(&name);
    let file = disk.open(&name).map_err(WalError::io("open", &path))?;
    let size = file.size().map_err(WalError::io("read the size of", &path))?;
    let mut bytes = vec![0; usize::try_from(size).unwrap_or(usize::MAX)];
    file.read_at(&mut bytes, 0).map_err(WalError::io("read", &path))?;
    let header = SegmentHeader::decode(&bytes).map_err(|fault| match fault {
        HeaderFault::Newer(found) => {
            WalError::NewerFormat { file: path.clone(), found, known: FORMAT }
        }
        HeaderFault::Invalid(reason) => damaged(disk, Some(number), 0, reason),
    })?;
    if header.number != number {
        return Err(damaged(
            disk,
            Some(number),
            0,
            "the file name does not match the segment number",
        ));
    }
    if header.bytes != size {
        let reason = format!("the file has {size} bytes, but should have {}", header.bytes);
        return Err(damaged(disk, Some(number), 0, &reason));
    }
    let scan = scan(header, &bytes);
    if let SegmentTail::Damaged(reason) = &scan.tail {
        return Err(damaged(disk, Some(number), scan.end, reason));
    }
    Ok(Segment { header, file, scan })
}

/// Replays all records, oldest first.
fn replay(disk: &dyn WalDisk, segments: &[Segment]) -> Result<(WalMeta, EntryLocations), WalError> {
    let mut meta = WalMeta::default();
    let mut locations = EntryLocations::default();
    let records = segments.iter().flat_map(|segment| {
        segment.scan.records.iter().map(move |record| (segment.header.number, record))
    });
    for (position, (number, record)) in records.enumerate() {
        let fault = |reason: &str| damaged(disk, Some(number), record.offset, reason);
        if (record.kind == WalRecordKind::State) != (record.offset == DATA_START) {
            return Err(fault("a segment must start with exactly one state record"));
        }
        if position == 0 {
            meta = WalMeta::decode(&record.payload)
                .ok_or_else(|| fault("the state record cannot be read"))?;
            locations = EntryLocations::starting_at(meta.next);
            continue;
        }
        meta.apply(record.kind, record.index, &record.payload).map_err(|reason| fault(&reason))?;
        match record.kind {
            WalRecordKind::Entry => locations.push(EntryLocation {
                segment: number,
                offset: u32::try_from(record.offset).unwrap_or(u32::MAX),
                len: u32::try_from(record.len).unwrap_or(u32::MAX),
            }),
            WalRecordKind::Truncate => locations.truncate(meta.next),
            WalRecordKind::Purge => locations.purge(record.index),
            _ => {}
        }
    }
    if locations.first() > meta.first {
        let reason = format!(
            "entries {}..{} were in a segment that is missing",
            meta.first,
            locations.first()
        );
        return Err(damaged(disk, None, 0, &reason));
    }
    Ok((meta, locations))
}

/// Checks that only the last segment in use is torn or open. All earlier ones must have an end
/// record.
fn check_ends(disk: &dyn WalDisk, segments: &[Segment], has_spare: bool) -> Result<(), WalError> {
    let Some((last, earlier)) = segments.split_last() else { return Ok(()) };
    for segment in earlier {
        if !segment.scan.is_ended() || segment.scan.tail != SegmentTail::Clean {
            let reason = "the segment's last records are missing, although a later segment exists";
            return Err(damaged(disk, Some(segment.header.number), segment.scan.end, reason));
        }
    }
    if last.scan.is_ended() && !has_spare {
        let missing = format!("segment {} is missing", segment_name(last.header.number + 1));
        return Err(damaged(disk, None, 0, &missing));
    }
    if last.scan.records.is_empty() && earlier.is_empty() {
        return Err(damaged(disk, Some(last.header.number), last.scan.end, "the segment is empty"));
    }
    Ok(())
}

/// Zeroes the remains of a torn group, so that later writes can be distinguished from unwritten
/// space. Also syncs everything that was read, because a killed process may have left it only in
/// the page cache.
fn repair_tail(disk: &dyn WalDisk, last: &Segment) -> Result<(), WalError> {
    let path = disk.path().join(segment_name(last.header.number));
    if let SegmentTail::Torn { written_end } = last.scan.tail {
        let from = last.scan.end;
        tracing::warn!(
            segment = %path.display(), offset = from, bytes = written_end.saturating_sub(from),
            "write-ahead log: discarded an unfinished write that was never acknowledged"
        );
        let zeros = vec![0; written_end.saturating_sub(from)];
        if !zeros.is_empty() {
            let parts = [IoSlice::new(&zeros)];
            last.file.write_at(&parts, from as u64).map_err(WalError::io("repair", &path))?;
        }
    }
    last.file.sync_all().map_err(WalError::io("sync", &path))?;
    disk.sync_dir().map_err(WalError::io("sync", disk.path()))
}
