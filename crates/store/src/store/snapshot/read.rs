//! Reading and verifying a snapshot.

use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use k3sup_rs_core::digest::Sha256;

use super::format::{
    ALIGN, FOOTER_BYTES, FORMAT, Footer, HASH_BYTES, HEADER_BYTES_MAX, MAGIC, PREFIX_BYTES,
    RATIO_MAX, decode_header,
};
use super::{RECORD_BYTES_MAX, SnapshotError, SnapshotHeader, SnapshotInfo};

/// Limits the decompressor's window to 2^23 bytes. The writer uses a smaller one.
const WINDOW_LOG_MAX: u32 = 23;

const CHUNK_BYTES: usize = 256 * 1024;

/// The combined size of the footer and the hash.
const TRAILER_BYTES: u64 = (FOOTER_BYTES + HASH_BYTES) as u64;

/// A byte range of a file, read by offset without moving the file's cursor.
struct Section<F> {
    file: F,
    offset: u64,
    end: u64,
}

impl<F: Borrow<File>> Read for Section<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = usize::try_from(self.end - self.offset).unwrap_or(usize::MAX);
        let len = buffer.len().min(remaining);
        let read =
            self.file.borrow().read_at(buffer.get_mut(..len).unwrap_or_default(), self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

/// Reads a whole snapshot file and verifies its hash, and that its records match the footer.
pub fn verify(path: &Path) -> Result<SnapshotInfo, SnapshotError> {
    let file = File::open(path).map_err(SnapshotError::io("open", path))?;
    verify_file(&file, path)
}

/// Like [`verify`], for an open file. `path` is used in error messages.
pub fn verify_file(file: &File, path: &Path) -> Result<SnapshotInfo, SnapshotError> {
    let mut reader = SnapshotReader::over(file, path)?;
    while reader.next_record()?.is_some() {}
    Ok(reader.info)
}

/// An iterator over the records of a snapshot file, as [`Bytes`]. The hash is verified before the
/// first record, and iteration ends after an error.
pub struct SnapshotReader<F: Borrow<File> = File> {
    /// Buffered: a call to zstd costs more than a small record does.
    stream: BufReader<zstd::Decoder<'static, BufReader<Section<F>>>>,
    info: SnapshotInfo,
    path: PathBuf,
    /// The number of records and, below, bytes that remain according to the footer.
    records_left: u64,
    bytes_left: u64,
    is_finished: bool,
}

impl SnapshotReader {
    /// Opens a file and verifies its hash.
    pub fn open(path: &Path) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(SnapshotError::io("open", path))?;
        Self::over(file, path)
    }
}

impl<F: Borrow<File>> SnapshotReader<F> {
    /// Creates a reader for an open file after verifying its hash. `path` is used in error
    /// messages.
    pub fn over(file: F, path: &Path) -> Result<Self, SnapshotError> {
        let (info, stream_start, footer) = read_frame(file.borrow(), path)?;
        let section =
            Section { file, offset: stream_start, end: stream_start + footer.stream_bytes };
        let io = |error| SnapshotError::io("decompress", path)(error);
        let buffered = BufReader::with_capacity(CHUNK_BYTES, section);
        let mut stream = zstd::Decoder::with_buffer(buffered).map_err(io)?.single_frame();
        stream.window_log_max(WINDOW_LOG_MAX).map_err(io)?;
        Ok(Self {
            stream: BufReader::with_capacity(CHUNK_BYTES, stream),
            path: path.to_owned(),
            records_left: info.records,
            bytes_left: info.record_bytes,
            info,
            is_finished: false,
        })
    }

    /// Returns the file's metadata. The hash is already verified; the record count is verified only
    /// after all records are read.
    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// Returns the next record, or `None` once exactly the declared records have been read.
    pub fn next_record(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.is_finished {
            return Ok(None);
        }
        let result = self.read_record();
        self.is_finished = !matches!(result, Ok(Some(_)));
        result
    }

    fn read_record(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.records_left == 0 {
            return self.check_end().map(|()| None);
        }
        let mut prefix = [0; 4];
        self.consume_budget(prefix.len() as u64)?;
        self.stream.read_exact(&mut prefix).map_err(|error| self.decompress_error(&error))?;
        let len = u32::from_le_bytes(prefix);
        let size = usize::try_from(len).unwrap_or(usize::MAX);
        if size > RECORD_BYTES_MAX {
            return Err(self.damaged("a record exceeds the maximum size"));
        }
        self.consume_budget(u64::from(len))?;
        let mut record = vec![0; size];
        self.stream.read_exact(&mut record).map_err(|error| self.decompress_error(&error))?;
        self.records_left -= 1;
        Ok(Some(record.into()))
    }

    /// Deducts `bytes` from the declared size before memory is allocated for them.
    fn consume_budget(&mut self, bytes: u64) -> Result<(), SnapshotError> {
        match self.bytes_left.checked_sub(bytes) {
            Some(remaining) => self.bytes_left = remaining,
            None => return Err(self.damaged("it contains more data than its footer declares")),
        }
        Ok(())
    }

    fn check_end(&mut self) -> Result<(), SnapshotError> {
        let mut more = [0];
        let read = self.stream.read(&mut more).map_err(|error| self.decompress_error(&error))?;
        if read != 0 {
            return Err(self.damaged("it contains more data than its footer declares"));
        }
        if self.bytes_left != 0 {
            return Err(self.damaged("it contains less data than its footer declares"));
        }
        Ok(())
    }

    fn decompress_error(&self, error: &io::Error) -> SnapshotError {
        self.damaged(format!("its records cannot be decompressed: {error}"))
    }

    fn damaged(&self, reason: impl Into<String>) -> SnapshotError {
        SnapshotError::damaged(&self.path, reason)
    }
}

impl<F: Borrow<File>> Iterator for SnapshotReader<F> {
    type Item = Result<Bytes, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_record().transpose()
    }
}

/// Reads the header without verifying the hash, so the result is suitable only for display. `path`
/// is used in error messages.
pub fn peek(file: &File, path: &Path) -> Result<SnapshotHeader, SnapshotError> {
    let (file_bytes, format, header_bytes) = read_prefix(file, path)?;
    read_header(file, path, file_bytes, format, header_bytes)
}

/// Returns the length of the snapshot, its format version and the length of its header.
fn read_prefix(file: &File, path: &Path) -> Result<(u64, u32, u32), SnapshotError> {
    let io = |error| SnapshotError::io("read", path)(error);
    let file_bytes = file.metadata().map_err(io)?.len();
    let truncated = || SnapshotError::damaged(path, "it is cut off");
    let mut prefix = [0; PREFIX_BYTES];
    if file_bytes < prefix.len() as u64 {
        let reason = "it is too short";
        return Err(SnapshotError::NotASnapshot { path: path.to_owned(), reason });
    }
    file.read_exact_at(&mut prefix, 0).map_err(io)?;
    let (magic, numbers) = prefix.split_at(MAGIC.len());
    if magic != MAGIC {
        let reason = "it does not start with the snapshot signature";
        return Err(SnapshotError::NotASnapshot { path: path.to_owned(), reason });
    }
    let (format, header_bytes) = split_numbers(numbers).ok_or_else(truncated)?;
    if file_bytes % ALIGN != HASH_BYTES as u64 || file_bytes < TRAILER_BYTES {
        return Err(truncated());
    }
    let file_bytes = inner_length(file, file_bytes).map_err(io)?;
    Ok((file_bytes, format, header_bytes))
}

/// Returns the length of the snapshot inside a file written by `etcdctl snapshot save`, which has
/// zero padding up to a multiple of [`ALIGN`] and then a SHA-256 of both. A bare snapshot cannot
/// end that way, because its footer is where the zeros would be.
fn inner_length(file: &File, file_bytes: u64) -> io::Result<u64> {
    let Some(inner) = file_bytes.checked_sub(ALIGN).filter(|inner| *inner >= TRAILER_BYTES) else {
        return Ok(file_bytes);
    };
    let mut zeros = [0; 512 - HASH_BYTES];
    file.read_exact_at(&mut zeros, inner)?;
    Ok(if zeros.iter().all(|byte| *byte == 0) { inner } else { file_bytes })
}

fn read_header(
    file: &File,
    path: &Path,
    file_bytes: u64,
    format: u32,
    header_bytes: u32,
) -> Result<SnapshotHeader, SnapshotError> {
    if format != FORMAT {
        return Err(SnapshotError::NewerFormat {
            path: path.to_owned(),
            found: format,
            known: FORMAT,
        });
    }
    let stream_start = PREFIX_BYTES as u64 + u64::from(header_bytes);
    let header_len = usize::try_from(header_bytes).unwrap_or(usize::MAX);
    if header_len > HEADER_BYTES_MAX || stream_start + TRAILER_BYTES > file_bytes {
        return Err(SnapshotError::damaged(path, "its header length is invalid"));
    }
    let mut header = vec![0; header_len];
    file.read_exact_at(&mut header, PREFIX_BYTES as u64)
        .map_err(SnapshotError::io("read", path))?;
    decode_header(&header).ok_or_else(|| SnapshotError::damaged(path, "its header cannot be read"))
}

/// Reads and verifies everything except the records. Also returns the offset of the compressed
/// stream.
fn read_frame(file: &File, path: &Path) -> Result<(SnapshotInfo, u64, Footer), SnapshotError> {
    let io = |error| SnapshotError::io("read", path)(error);
    let (file_bytes, format, header_bytes) = read_prefix(file, path)?;
    let total_bytes = file.metadata().map_err(io)?.len();
    if total_bytes != file_bytes {
        check_hash(file, path, total_bytes)?;
    }
    let sha256 = check_hash(file, path, file_bytes)?;
    // Trust the header only after the hash is verified.
    let header = read_header(file, path, file_bytes, format, header_bytes)?;
    let stream_start = PREFIX_BYTES as u64 + u64::from(header_bytes);
    let mut footer = [0; FOOTER_BYTES];
    file.read_exact_at(&mut footer, file_bytes - TRAILER_BYTES).map_err(io)?;
    let footer =
        Footer::decode(&footer).ok_or_else(|| SnapshotError::damaged(path, "it is cut off"))?;
    if footer.stream_bytes > file_bytes - TRAILER_BYTES - stream_start {
        return Err(SnapshotError::damaged(
            path,
            "its declared stream length exceeds the file size",
        ));
    }
    if footer.record_bytes.div_ceil(RATIO_MAX) > file_bytes {
        return Err(SnapshotError::damaged(
            path,
            "its declared data size exceeds the maximum compression ratio",
        ));
    }
    let Footer { records, record_bytes, .. } = footer;
    let info = SnapshotInfo { header, records, record_bytes, file_bytes, sha256 };
    Ok((info, stream_start, footer))
}

fn split_numbers(bytes: &[u8]) -> Option<(u32, u32)> {
    let (format, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*format), u32::from_le_bytes(*rest.first_chunk()?)))
}

fn check_hash(file: &File, path: &Path, file_bytes: u64) -> Result<[u8; 32], SnapshotError> {
    let covered = file_bytes - HASH_BYTES as u64;
    let mut section = Section { file, offset: 0, end: covered };
    let actual = Sha256::of_all(&mut section).map_err(SnapshotError::io("read", path))?;
    let mut expected = [0; HASH_BYTES];
    file.read_exact_at(&mut expected, covered).map_err(SnapshotError::io("read", path))?;
    if section.offset != covered || actual != expected {
        return Err(SnapshotError::damaged(path, "its SHA-256 does not match the stored checksum"));
    }
    Ok(expected)
}
