//! Reads entries: the newest from memory, and older ones from the segments.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::DiskFile;
use super::flush::{WalFailure, WalState};
use super::format::{
    RECORD_HEADER, RecordHeader, RecordLocation, WalRecordKind, record_bytes, segment_name,
};
use super::index::EntryLocation;
use super::{Wal, WalError};

/// The source of one or more entries that are read together.
enum EntrySource {
    Memory(u64, Bytes),
    Disk(RecordRun),
}

/// Consecutive records in one segment.
struct RecordRun {
    segment: u64,
    file: Arc<dyn DiskFile>,
    offset: u32,
    /// The index and payload size of each entry.
    entries: Vec<(u64, usize)>,
    bytes: usize,
}

impl Wal {
    /// Reads entries of `range`: as many as fit into `bytes_max` bytes of payload, but at least
    /// one. A corrupt record stops the log ([`WalError::Damaged`]).
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<(u64, Bytes)>, WalError> {
        let sources = {
            let state = self.shared.state.lock();
            if let Some(failure) = &state.failure {
                return Err(failure.to_wal());
            }
            let (first, next) = (state.first, state.next);
            let Range { start: from, end: to } = range;
            if from < first || to > next || from > to {
                return Err(WalError::OutOfRange { from, to, first, next });
            }
            collect_sources(&state, from..to, bytes_max)
        };
        let mut entries = Vec::new();
        for source in sources {
            match source {
                EntrySource::Memory(index, payload) => entries.push((index, payload)),
                EntrySource::Disk(run) => self.read_run(&run, &mut entries)?,
            }
        }
        Ok(entries)
    }

    fn read_run(&self, run: &RecordRun, entries: &mut Vec<(u64, Bytes)>) -> Result<(), WalError> {
        let path = self.directory.join(segment_name(run.segment));
        let mut bytes = vec![0; run.bytes];
        run.file.read_at(&mut bytes, u64::from(run.offset)).map_err(WalError::io("read", &path))?;
        let bytes = Bytes::from(bytes);
        let base = usize::try_from(run.offset).unwrap_or(usize::MAX);
        let mut position = 0;
        for (index, len) in &run.entries {
            let location = RecordLocation {
                log_id: self.log_id,
                segment: run.segment,
                offset: base + position,
            };
            let record = bytes.slice(position..position + record_bytes(*len));
            let payload = record.slice(RECORD_HEADER..RECORD_HEADER + len);
            let valid = RecordHeader::decode_at(&record, location).is_some_and(|header| {
                header.kind == WalRecordKind::Entry
                    && header.index == *index
                    && header.matches(&payload)
            });
            if !valid {
                let reason = format!("entry {index} is corrupt");
                let error =
                    WalError::Damaged { file: path, offset: location.offset as u64, reason };
                let failure = WalFailure::new(&std::io::Error::new(
                    std::io::ErrorKind::InvalidData,
                    error.to_string(),
                ));
                self.shared.state.lock().failure.get_or_insert(failure);
                return Err(error);
            }
            entries.push((*index, payload));
            position += record_bytes(*len);
        }
        Ok(())
    }
}

fn collect_sources(state: &WalState, range: Range<u64>, bytes_max: usize) -> Vec<EntrySource> {
    let mut sources: Vec<EntrySource> = Vec::new();
    let mut bytes = 0;
    for index in range {
        let cached = state.cache.get(index);
        let location = if cached.is_some() { None } else { state.locations.get(index) };
        let len = match (cached, location) {
            (Some(payload), _) => payload.len(),
            (None, Some(location)) => usize::try_from(location.len).unwrap_or(usize::MAX),
            (None, None) => break,
        };
        bytes += len;
        if bytes > bytes_max && !sources.is_empty() {
            break;
        }
        if let Some(payload) = cached {
            sources.push(EntrySource::Memory(index, payload.clone()));
        } else if let Some(location) = location {
            let is_contiguous = match sources.last_mut() {
                Some(EntrySource::Disk(run)) => run.try_extend(index, location, len),
                _ => false,
            };
            if !is_contiguous {
                let Some(file) = state.files.get(&location.segment) else { break };
                sources.push(EntrySource::Disk(RecordRun {
                    segment: location.segment,
                    file: file.clone(),
                    offset: location.offset,
                    entries: vec![(index, len)],
                    bytes: record_bytes(len),
                }));
            }
        }
    }
    sources
}

impl RecordRun {
    /// Extends the run if the entry's record directly follows it. Returns whether it did.
    fn try_extend(&mut self, index: u64, location: EntryLocation, len: usize) -> bool {
        let end = u64::from(self.offset) + self.bytes as u64;
        let is_contiguous = location.segment == self.segment && u64::from(location.offset) == end;
        if is_contiguous {
            self.entries.push((index, len));
            self.bytes += record_bytes(len);
        }
        is_contiguous
    }
}
