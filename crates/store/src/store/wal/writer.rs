//! Writes records into segments. Used only by the flush thread.
//!
//! Records are buffered by [`SegmentWriter::put`], written with one `pwritev` per 1024 slices, and
//! made durable with one fdatasync by [`SegmentWriter::sync`]. A full segment is synced before
//! anything is written to the next. `spare` is that next segment, if it was prepared in advance.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::{DiskFile, WalDisk};
use super::format::{
    DATA_START, RECORD_HEADER, RecordHeader, RecordLocation, SegmentHeader, WalMeta, WalRecordKind,
    padding, record_bytes, segment_name,
};

/// Payloads up to this size are copied after their header, which is cheaper than two more slices.
const COPY_BYTES_MAX: usize = 2048;

/// The name of a segment that is being prepared. Leftovers are removed when the log is opened.
pub(super) const PART_NAME: &str = "next.part";

/// A segment that is open for writing.
pub(super) struct OpenSegment {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) file: Arc<dyn DiskFile>,
}

/// A run of bytes to write.
enum WriteChunk {
    /// A range of the scratch buffer.
    Scratch(Range<usize>),
    Payload(Bytes),
}

pub(super) struct SegmentWriter {
    disk: Arc<dyn WalDisk>,
    log_id: u64,
    segment_bytes: u64,
    current: OpenSegment,
    spare: Option<OpenSegment>,
    /// The metadata after all records so far.
    meta: WalMeta,
    /// Offset of the next record.
    end: usize,
    /// Offset of the first collected record that is not yet written.
    written: usize,
    /// The offset up to which all data is durable.
    durable: usize,
    chunks: Vec<WriteChunk>,
    scratch: Vec<u8>,
    /// The segments started since the last call to [`SegmentWriter::take_opened`].
    opened: Vec<(u64, Arc<dyn DiskFile>)>,
}

impl SegmentWriter {
    /// Creates a writer that continues at offset `end` of `current`, which must be durable up to
    /// there.
    pub(super) fn new(
        disk: Arc<dyn WalDisk>,
        log_id: u64,
        segment_bytes: u64,
        meta: WalMeta,
        (current, end): (OpenSegment, usize),
        spare: Option<OpenSegment>,
    ) -> io::Result<Self> {
        let mut writer = Self {
            disk,
            log_id,
            segment_bytes,
            current,
            spare,
            meta,
            end,
            written: end,
            durable: end,
            chunks: Vec::new(),
            scratch: Vec::new(),
            opened: Vec::new(),
        };
        if end == DATA_START {
            writer.put_state();
            writer.sync()?;
        }
        Ok(writer)
    }

    /// Creates segment `number` of `bytes` bytes: durable, with its header, and zeros after it. Replaces a prepared one of the same number.
    pub(super) fn create(
        disk: &dyn WalDisk,
        log_id: u64,
        number: u64,
        bytes: u64,
    ) -> io::Result<OpenSegment> {
        let create_segment = || -> io::Result<OpenSegment> {
            let file = disk.create(PART_NAME, bytes)?;
            let header = SegmentHeader { log_id, number, bytes }.encode();
            file.write_at(&[IoSlice::new(&header)], 0)?;
            file.sync_all()?;
            disk.rename(PART_NAME, &segment_name(number))?;
            disk.sync_dir()?;
            Ok(OpenSegment { number, bytes, file })
        };
        create_segment().inspect_err(|_| {
            // Free the space. If this fails, the file is removed when the log is next opened.
            let _ = disk.remove(PART_NAME);
        })
    }

    /// Returns the metadata after all records so far.
    pub(super) fn meta(&self) -> &WalMeta {
        &self.meta
    }

    /// Returns the number of the segment being written.
    pub(super) fn segment(&self) -> u64 {
        self.current.number
    }

    /// Returns the segments started since the last call.
    pub(super) fn take_opened(&mut self) -> Vec<(u64, Arc<dyn DiskFile>)> {
        std::mem::take(&mut self.opened)
    }

    /// Returns whether any buffered or written data is not yet durable.
    pub(super) fn is_dirty(&self) -> bool {
        self.end > self.durable
    }

    /// Buffers a record and returns its segment and offset.
    pub(super) fn put(
        &mut self,
        kind: WalRecordKind,
        index: u64,
        payload: &Bytes,
    ) -> io::Result<(u64, usize)> {
        let needed_bytes = record_bytes(payload.len());
        // Room for the end record is always kept.
        if self.end + needed_bytes + RECORD_HEADER > size(&self.current) {
            self.rotate(needed_bytes)?;
        }
        let offset = self.push(kind, index, payload);
        self.meta.apply(kind, index, payload).map_err(io::Error::other)?;
        Ok((self.current.number, offset))
    }

    fn put_state(&mut self) {
        let state = self.meta.encode();
        self.push(WalRecordKind::State, 0, &state);
    }

    fn push(&mut self, kind: WalRecordKind, index: u64, payload: &Bytes) -> usize {
        let offset = self.end;
        let location = RecordLocation { log_id: self.log_id, segment: self.current.number, offset };
        let header = RecordHeader::new(kind, index, payload, offset, self.durable);
        let from = self.scratch.len();
        header.encode(location, &mut self.scratch);
        if payload.len() <= COPY_BYTES_MAX {
            self.scratch.extend_from_slice(payload);
            self.scratch.extend_from_slice(padding(payload.len()));
            self.push_scratch(from);
        } else {
            self.push_scratch(from);
            self.chunks.push(WriteChunk::Payload(payload.clone()));
            let from = self.scratch.len();
            self.scratch.extend_from_slice(padding(payload.len()));
            self.push_scratch(from);
        }
        self.end += record_bytes(payload.len());
        offset
    }

    /// Queues the scratch buffer, starting at `from`, after the existing chunks.
    fn push_scratch(&mut self, from: usize) {
        let to = self.scratch.len();
        match self.chunks.last_mut() {
            Some(WriteChunk::Scratch(range)) if range.end == from => range.end = to,
            _ => self.chunks.push(WriteChunk::Scratch(from..to)),
        }
    }

    /// Writes the buffered records without syncing.
    pub(super) fn write(&mut self) -> io::Result<()> {
        let slices: Vec<IoSlice<'_>> = self
            .chunks
            .iter()
            .map(|chunk| match chunk {
                WriteChunk::Scratch(range) => self.scratch.get(range.clone()).unwrap_or_default(),
                WriteChunk::Payload(bytes) => bytes,
            })
            .map(IoSlice::new)
            .collect();
        if !slices.is_empty() {
            self.current.file.write_at(&slices, self.written as u64)?;
        }
        self.chunks.clear();
        self.scratch.clear();
        self.written = self.end;
        Ok(())
    }

    /// Writes the buffered records and syncs all written data.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        if self.durable < self.end {
            self.current.file.sync()?;
            self.durable = self.end;
        }
        Ok(())
    }

    /// Ends the segment and starts the next, with room for a record of `needed_bytes` bytes.
    fn rotate(&mut self, needed_bytes: usize) -> io::Result<()> {
        let state = record_bytes(self.meta.encode().len());
        let min_bytes = (DATA_START + state + needed_bytes + RECORD_HEADER) as u64;
        let next = match self.spare.take() {
            Some(spare) if spare.bytes >= min_bytes => spare,
            _ => {
                let bytes = self.segment_bytes.max(min_bytes);
                Self::create(&*self.disk, self.log_id, self.current.number + 1, bytes)?
            }
        };
        // Write the end record only once the next segment exists, because an end without a
        // successor indicates a missing file.
        self.push(WalRecordKind::End, 0, &Bytes::new());
        self.sync()?;
        self.opened.push((next.number, next.file.clone()));
        self.current = next;
        self.end = DATA_START;
        self.written = DATA_START;
        self.durable = DATA_START;
        self.put_state();
        Ok(())
    }

    /// Returns whether the next segment exists.
    pub(super) fn is_prepared(&self) -> bool {
        self.spare.is_some()
    }

    /// Creates the next segment if it does not exist. A full disk is then detected while one
    /// segment of space remains, and rotation takes no time.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        if self.spare.is_none() {
            let number = self.current.number + 1;
            let spare = Self::create(&*self.disk, self.log_id, number, self.segment_bytes)?;
            self.spare = Some(spare);
        }
        Ok(())
    }

    /// Removes the segments in `numbers`, oldest first, so that a power cut leaves no hole.
    pub(super) fn remove(&self, numbers: &[u64]) -> io::Result<()> {
        for number in numbers {
            self.disk.remove(&segment_name(*number))?;
        }
        if numbers.is_empty() { Ok(()) } else { self.disk.sync_dir() }
    }
}

fn size(segment: &OpenSegment) -> usize {
    usize::try_from(segment.bytes).unwrap_or(usize::MAX)
}
