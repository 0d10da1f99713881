//! Reads a service's entries from the journal.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, LogLine, LogPage, LogQuery};
use serde::Deserialize;
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::{PAGE_BYTES_MAX, oldest_time};

/// The time after which a search returns what it has found.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(20);

/// Fills `page` with entries of `service`.
pub(super) async fn read(
    service: &str,
    query: &LogQuery,
    mut page: LogPage,
) -> HostResult<LogPage> {
    let search = async {
        match &query.after {
            None => read_backwards(service, query, &mut page).await,
            Some(after) => read_after(service, query, &after.cursor, &mut page).await,
        }
    };
    let failed = |error: io::Error| HostError::io("read the journal of", service, &error);
    match tokio::time::timeout(SEARCH_TIME_MAX, search).await {
        Ok(result) => result.map_err(failed)?,
        Err(elapsed) if page.end.cursor.is_empty() => return Err(failed(elapsed.into())),
        Err(_) => page.is_partial = true,
    }
    if query.after.is_none() {
        page.lines.reverse();
    }
    Ok(page)
}

async fn read_backwards(service: &str, query: &LogQuery, page: &mut LogPage) -> io::Result<()> {
    let mut journal = Journal::open(service, "--reverse")?;
    let (oldest, mut bytes) = (oldest_time(query, page), 0);
    while let Some(entry) = journal.next().await? {
        if page.end.cursor.is_empty() {
            page.end.cursor.clone_from(&entry.cursor);
        }
        if entry.time_unix_us() < oldest || page.lines.len() >= query.lines_max || page.is_partial {
            break;
        }
        let mut lines = entry.lines(query);
        lines.reverse();
        append(page, lines, &mut bytes);
    }
    Ok(())
}

async fn read_after(
    service: &str,
    query: &LogQuery,
    cursor: &str,
    page: &mut LogPage,
) -> io::Result<()> {
    // A reboot erases a volatile journal. journalctl would then seek by the clock, which may have
    // been set back.
    let (mut journal, is_cursor_lost) = match Journal::open_after(service, cursor).await? {
        Some(journal) => (journal, false),
        None => (Journal::open(service, "--boot")?, !cursor.is_empty()),
    };
    let mut bytes = 0;
    while !page.is_partial
        && let Some(entry) = journal.next().await?
    {
        if !(is_cursor_lost && was_read(&entry.cursor, cursor)) {
            append(page, entry.lines(query), &mut bytes);
            (page.end.cursor, page.has_gap) = (entry.cursor, is_cursor_lost);
        }
    }
    Ok(())
}

fn append(page: &mut LogPage, lines: Vec<LogLine>, bytes: &mut usize) {
    *bytes += lines.iter().map(|line| size_of::<LogLine>() + line.message.len()).sum::<usize>();
    page.is_partial = *bytes as u64 >= PAGE_BYTES_MAX;
    page.lines.extend(lines);
}

/// Returns whether the entry at `cursor` is from the same boot as that at `last`, and not later.
fn was_read(cursor: &str, last: &str) -> bool {
    let field = |cursor: &str, name: &str| {
        u128::from_str_radix(cursor.split(';').find_map(|field| field.strip_prefix(name))?, 16).ok()
    };
    field(cursor, "b=") == field(last, "b=") && field(cursor, "m=") <= field(last, "m=")
}

/// A running `journalctl`, which ends when this is dropped.
struct Journal {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Journal {
    fn open(service: &str, start: &str) -> io::Result<Self> {
        let mut process = Command::new("journalctl")
            .args(["--no-pager", "--quiet", "--all", "--output=json", "--output-fields=MESSAGE"])
            .args([&format!("--unit={service}.service"), start])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let output = process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { process, output: BufReader::new(output).lines() })
    }

    /// Opens the journal after the entry at `cursor`, if that still exists.
    async fn open_after(service: &str, cursor: &str) -> io::Result<Option<Self>> {
        if cursor.is_empty() {
            return Ok(None);
        }
        let mut journal = Self::open(service, &format!("--cursor={cursor}"))?;
        let first = journal.next().await?;
        Ok(first.filter(|entry| entry.cursor == cursor).map(|_| journal))
    }

    async fn next(&mut self) -> io::Result<Option<JournalEntry>> {
        if let Some(line) = self.output.next_line().await? {
            return Ok(Some(serde_json::from_str(&line)?));
        }
        let mut message = String::new();
        if let Some(mut stderr) = self.process.stderr.take() {
            stderr.read_to_string(&mut message).await?;
        }
        // Some versions fail silently if nothing matches.
        if self.process.wait().await?.success() || message.is_empty() {
            return Ok(None);
        }
        Err(io::Error::other(message.trim().to_owned()))
    }
}

#[derive(Deserialize)]
struct JournalEntry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    time: String,
    /// A string or, if that would not be printable, an array of bytes.
    #[serde(rename = "MESSAGE", default)]
    message: Json,
}

impl JournalEntry {
    fn time_unix_us(&self) -> i64 {
        self.time.parse().unwrap_or_default()
    }

    fn lines(&self, query: &LogQuery) -> Vec<LogLine> {
        let bytes = match &self.message {
            Json::String(text) => text.clone().into_bytes(),
            other => Vec::deserialize(other).unwrap_or_default(),
        };
        let text = String::from_utf8_lossy(&bytes);
        text.lines().filter_map(|line| query.parse(self.time_unix_us(), line)).collect()
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{LogSource, LogWriter};

    use super::*;

    #[test]
    fn a_binary_message_is_split_into_lines() {
        let entry = r#"{"__CURSOR":"c","__REALTIME_TIMESTAMP":"7","MESSAGE":[27,97,10,255]}"#;
        let query = LogQuery::new(LogSource::Service("k3s".into()), LogWriter::K3s, 9);
        let lines = serde_json::from_str::<JournalEntry>(entry).unwrap().lines(&query);
        let lines: Vec<_> = lines.iter().map(|it| (it.time_unix_us, it.message.as_str())).collect();
        assert_eq!(lines, [(7, "\u{1b}a"), (7, "\u{fffd}")]);
    }

    #[test]
    fn entries_of_a_new_boot_are_new_whatever_their_time() {
        let cursors = ["b=a;m=f;t=9", "b=a;m=10;t=9", "b=a;m=11;t=1", "b=c;m=1;t=1"];
        assert_eq!(cursors.map(|it| was_read(it, "s=1;b=a;m=10;t=9")), [true, true, false, false]);
    }
}
