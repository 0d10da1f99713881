//! Reads a log file, and follows it across rotations.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use chrono::{DateTime, Local, Utc};
use k3sup_rs_protocol::{LogPage, LogPosition, LogQuery};
use sha2::{Digest as _, Sha256};

use super::time::time_of;
use super::{PAGE_BYTES_MAX, oldest_time};

/// The number of bytes by which a position is recognized. An inode would not reveal `copytruncate`.
const CURSOR_BYTES: u16 = 1024;

/// Fills `page` from the file `path`. With a `syslog_tag`, only that program's lines count.
pub(super) fn read(
    path: &Path,
    syslog_tag: Option<&str>,
    query: &LogQuery,
    mut page: LogPage,
) -> io::Result<LogPage> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(page),
        file => file?,
    };
    let reader = FileReader { query, syslog_tag };
    let length = file.metadata()?.len();
    let Some(after) = &query.after else {
        let (start, oldest) = (length.saturating_sub(PAGE_BYTES_MAX), oldest_time(query, &page));
        let first_time = reader.append(&file, start, &mut page)?;
        page.lines.retain(|line| line.time_unix_us >= oldest);
        page.is_partial = start > 0 && first_time >= oldest && page.lines.len() < query.lines_max;
        page.lines.drain(..page.lines.len().saturating_sub(query.lines_max));
        return Ok(page);
    };
    if contains(&file, after) {
        reader.append(&file, after.offset, &mut page)?;
    } else if let Some(rotated) = find_rotated(path, after) {
        reader.append(&rotated, after.offset, &mut page)?;
        // A program writes to the renamed file until it opens the new one.
        if page.end == *after && length > 0 {
            reader.append(&file, 0, &mut page)?;
        }
    } else {
        page.has_gap = true;
        reader.append(&file, 0, &mut page)?;
    }
    Ok(page)
}

struct FileReader<'a> {
    query: &'a LogQuery,
    syslog_tag: Option<&'a str>,
}

impl FileReader<'_> {
    /// Adds the complete lines from the offset `start` to `page`, and returns the time of the first.
    fn append(&self, mut file: &File, start: u64, page: &mut LogPage) -> io::Result<i64> {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        page.is_partial =
            file.take(PAGE_BYTES_MAX).read_to_end(&mut bytes)? as u64 == PAGE_BYTES_MAX;
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => bytes.truncate(last + 1),
            None if page.is_partial => {}
            None => bytes.clear(),
        }
        page.end.offset = start + bytes.len() as u64;
        page.end.cursor = cursor_at(file, page.end.offset)?;

        let text = String::from_utf8_lossy(&bytes);
        let starts_inside_line = start > 0 && self.query.after.is_none();
        // A power cut can leave zeros in place of the last lines.
        let lines = text.lines().skip(starts_inside_line.into()).map(|it| it.trim_matches('\0'));
        let now = Local::now();
        let modified = DateTime::<Utc>::from(file.metadata()?.modified()?).timestamp_micros();
        let first_time = lines.clone().find_map(|line| time_of(line, &now)).unwrap_or(modified);
        let (mut time, mut dated_count) = (first_time, 0);
        for line in lines {
            let own_time = time_of(line, &now);
            time = own_time.unwrap_or(time);
            if self.syslog_tag.is_none_or(|tag| has_tag(line, tag)) {
                page.lines.extend(self.query.parse(time, line));
            }
            if own_time.is_some() {
                dated_count = page.lines.len();
            }
        }
        // A node that cannot start prints its error without a time, maybe days after its last line.
        for line in page.lines.iter_mut().skip(dated_count) {
            line.time_unix_us = time.max(modified);
        }
        Ok(first_time)
    }
}

/// Returns whether a line of syslog is from the program `tag`, as in `Keepalived_vrrp[7]: `.
fn has_tag(line: &str, tag: &str) -> bool {
    let program = line.split_once(": ").and_then(|(header, _)| header.rsplit(' ').next());
    program.is_some_and(|program| program.to_ascii_lowercase().starts_with(tag))
}

fn cursor_at(file: &File, offset: u64) -> io::Result<String> {
    let length = u16::try_from(offset).unwrap_or(u16::MAX).min(CURSOR_BYTES);
    let mut bytes = vec![0; length.into()];
    file.read_exact_at(&mut bytes, offset - u64::from(length))?;
    Ok(hex::encode(Sha256::digest(&bytes)))
}

fn contains(file: &File, position: &LogPosition) -> bool {
    position.offset == 0 || cursor_at(file, position.offset).is_ok_and(|it| it == position.cursor)
}

/// Returns the uncompressed former version of `path` that contains `position`.
fn find_rotated(path: &Path, position: &LogPosition) -> Option<File> {
    let stem = path.file_stem()?.as_encoded_bytes();
    let entries = path.parent()?.read_dir().ok()?.flatten();
    entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(stem))
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
        .filter_map(|entry| File::open(entry.path()).ok())
        .find(|file| contains(file, position))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use k3sup_rs_protocol::{LogSource, LogWriter};

    use super::*;
    use crate::services::ServiceManager;

    fn query(path: &Path) -> LogQuery {
        LogQuery::new(LogSource::File(path.display().to_string()), LogWriter::BuiltIn, 2)
    }

    async fn next(query: &mut LogQuery) -> String {
        let page = ServiceManager::OpenRc.log_page(query.clone()).await.unwrap();
        query.after = Some(page.end);
        let lines = page.lines.iter().map(|line| line.message.as_str());
        page.has_gap.then_some("GAP").into_iter().chain(lines).collect::<Vec<_>>().join(" ")
    }

    #[tokio::test]
    async fn following_neither_loses_nor_repeats_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("k3s.log");
        let query = &mut query(&path);
        fs::write(&path, "a\nb\nc\nha").unwrap();
        assert_eq!([next(query).await, next(query).await], ["b c", ""]);
        fs::write(&path, "a\nb\nc\nhalf\nd\nd\n").unwrap();
        assert_eq!(next(query).await, "half d d");
        fs::write(dir.path().join("k3s.log.1"), "a\nb\nc\nhalf\nd\nd\nlast\n").unwrap();
        fs::write(&path, "longer-than-the-rotated-file\n").unwrap();
        assert_eq!(
            [next(query).await, next(query).await],
            ["last", "longer-than-the-rotated-file"]
        );
        fs::write(&path, "e\n").unwrap();
        assert_eq!([next(query).await, next(query).await], ["GAP e", ""]);
    }

    #[tokio::test]
    async fn a_final_error_without_a_time_is_recent() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let old = "2001-01-01T00:00:00Z  INFO old";
        fs::write(&file, format!("{old}\ncontinued\n{old}\nerror: bad flag\n")).unwrap();
        let mut query = query(file.path());
        query.age_max = Some(Duration::from_hours(24));
        assert_eq!(next(&mut query).await, "error: bad flag");
    }

    #[test]
    fn syslog_is_filtered_by_program() {
        let line = "Jan  1 00:00:00 haproxy1 daemon.info Keepalived_vrrp[7]: haproxy: failed";
        assert!(has_tag(line, "keepalived") && !has_tag(line, "haproxy"));
    }
}
