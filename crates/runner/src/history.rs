//! Reads the history of past runs from their journals.
//!
//! A journal without a final line belongs to a run that is still in progress if its process holds
//! the journal's lock, and otherwise to a run that died. Corrupt lines (from a full disk or a power
//! cut) are skipped and counted. Journals from older versions have no header line, so only the
//! available details are reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use serde::Serialize;
use serde_json::Value as Json;

use super::event::Event;
use super::journal::{JournalFooter, JournalHeader};

/// The maximum line length to read, in bytes. It fits the diff of the largest file that a template
/// can produce.
const LINE_BYTES_MAX: u64 = 16 << 20;

const KEPT_RUNS: usize = 1000;
const KEPT_SECONDS: u64 = 90 * 24 * 3600;

/// The file name suffix of a journal.
const SUFFIX: &str = ".jsonl";

/// The status of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunStatus {
    /// The run succeeded.
    Ok,
    /// The run exited with a non-zero code.
    Failed,
    /// The run is in progress.
    Running,
    /// The run ended without recording a result, because it was killed or the machine went down.
    /// Running it again completes the remaining work.
    Died,
}

/// The summary of a run.
#[derive(Clone, Debug, Serialize)]
pub struct RunRecord {
    /// The details that identify the run.
    #[serde(flatten)]
    pub beginning: JournalHeader,
    /// The start time, in milliseconds since the Unix epoch.
    pub began_unix_ms: u64,
    /// The time at which the last line was written.
    pub last_unix_ms: u64,
    /// The run's status.
    pub outcome: RunStatus,
    /// The exit code, if the run has ended.
    pub exit: Option<u8>,
    /// A description of the failure and its cause.
    pub message: Option<String>,
    /// Whether the run was in check mode.
    pub check: bool,
    /// The number of unreadable lines.
    pub damaged: u64,
}

/// A run with all of its events.
#[derive(Clone, Debug, Serialize)]
pub struct RunHistory {
    /// The run's summary.
    #[serde(flatten)]
    pub record: RunRecord,
    /// The events in order, each with its time in milliseconds since the Unix epoch.
    pub events: Vec<(u64, Event)>,
}

/// Returns the runs whose journals are in `directory`, newest first. Each is read when it is reached. A missing
/// directory has no runs.
///
/// # Errors
/// Returns an error if the directory cannot be listed. Unreadable files are skipped.
pub fn list(directory: &Path) -> io::Result<impl Iterator<Item = RunRecord> + use<>> {
    // A name has only the second in which its run began.
    Ok(paths_by_second(directory)?.into_values().rev().flat_map(|paths| {
        let mut records: Vec<RunRecord> =
            paths.iter().filter_map(|path| read(path, |_, _| {}).ok()).collect();
        records.sort_by_key(|record| Reverse((record.began_unix_ms, record.beginning.id.clone())));
        records
    }))
}

/// Deletes the journals that are older than `KEPT_SECONDS`, except for the last `KEPT_RUNS`. Their number
/// protects them from a wrong clock.
pub fn expire(directory: &Path, now_unix_s: u64) -> io::Result<()> {
    let paths = paths_by_second(directory)?.into_iter().rev();
    let paths = paths.flat_map(|(second, paths)| paths.into_iter().map(move |path| (second, path)));
    let mut expired = paths
        .skip(KEPT_RUNS)
        .filter(|(second, _)| (1..now_unix_s.saturating_sub(KEPT_SECONDS)).contains(second));
    expired.try_for_each(|(_, path)| fs::remove_file(path))
}

fn paths_by_second(directory: &Path) -> io::Result<BTreeMap<u64, Vec<PathBuf>>> {
    let mut paths = BTreeMap::<u64, Vec<PathBuf>>::new();
    for path in journal_paths(directory)? {
        paths.entry(record_from_file_name(&path).began_unix_ms / 1000).or_default().push(path);
    }
    Ok(paths)
}

/// Returns the run whose ID equals or starts with `id`, or that has a step with this ID. `last`
/// selects the newest run. Returns `None` if no run or several runs match.
///
/// # Errors
/// Returns an error if the journal cannot be read.
pub fn load_run(directory: &Path, id: &str) -> io::Result<Option<RunHistory>> {
    let mut paths = journal_paths(directory)?;
    let has_prefix = |path: &PathBuf| run_id_from_path(path).is_some_and(|it| it.starts_with(id));
    if id == "last" {
        let Some(newest) = list(directory)?.next() else { return Ok(None) };
        paths.retain(|path| run_id_from_path(path) == Some(&newest.beginning.id));
    } else if paths.iter().any(|path| run_id_from_path(path) == Some(id)) {
        paths.retain(|path| run_id_from_path(path) == Some(id));
    } else if paths.iter().any(has_prefix) {
        paths.retain(has_prefix);
    } else {
        paths.retain(|path| has_step(path, id));
    }
    let [path] = paths.as_slice() else { return Ok(None) };
    let mut events = Vec::new();
    let record = read(path, |at_unix_ms, event| events.push((at_unix_ms, event)))?;
    Ok(Some(RunHistory { record, events }))
}

/// Each playbook of a command announces an ID of its own.
fn has_step(path: &Path, step: &str) -> bool {
    let mut is_found = false;
    let result = read(path, |_, event| {
        is_found |= matches!(event, Event::Run { id, .. } if id == step);
    });
    result.is_ok() && is_found
}

fn journal_paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let paths = entries.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| run_id_from_path(path).is_some()).collect())
}

fn run_id_from_path(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()?.strip_suffix(SUFFIX)
}

/// Reads a journal line by line, passing each event to `on_event`.
fn read(path: &Path, mut on_event: impl FnMut(u64, Event)) -> io::Result<RunRecord> {
    let file = File::open(path)?;
    // Check the lock before reading, so that a run that ends in between has already written its
    // last line.
    let is_locked = match rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(error) => error == rustix::io::Errno::WOULDBLOCK,
        Ok(()) => rustix::fs::flock(&file, FlockOperation::Unlock).is_err(),
    };
    let mut record = record_from_file_name(path);
    let mut footer = None;
    let mut input = BufReader::new(file);
    loop {
        let mut line = Vec::new();
        if input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            break;
        }
        let Ok(Json::Object(entry)) = serde_json::from_slice(&line) else {
            record.damaged += 1;
            continue;
        };
        let at_unix_ms =
            entry.get("at_unix_ms").and_then(Json::as_u64).unwrap_or(record.last_unix_ms);
        record.last_unix_ms = at_unix_ms;
        let kind = entry.get("event").and_then(Json::as_str).unwrap_or_default().to_owned();
        let entry = Json::Object(entry);
        match kind.as_str() {
            "begin" => {
                record.began_unix_ms = at_unix_ms;
                record.beginning = serde_json::from_value(entry).unwrap_or(record.beginning);
            }
            "end" => footer = serde_json::from_value::<JournalFooter>(entry).ok(),
            _ => match serde_json::from_value(entry) {
                Ok(event) => {
                    apply_event(&mut record, &event);
                    on_event(at_unix_ms, event);
                }
                Err(_) => record.damaged += 1,
            },
        }
    }
    record.outcome = match (&footer, is_locked) {
        (Some(footer), _) if footer.exit == 0 => RunStatus::Ok,
        (Some(_), _) => RunStatus::Failed,
        (None, true) => RunStatus::Running,
        (None, false) => RunStatus::Died,
    };
    record.exit = footer.as_ref().map(|footer| footer.exit);
    record.message = footer.and_then(|footer| footer.message);
    Ok(record)
}

fn apply_event(record: &mut RunRecord, event: &Event) {
    if let Event::Run { playbook, check, .. } = event {
        record.check = *check;
        if record.beginning.what.is_empty() {
            record.beginning.what.clone_from(playbook);
        }
    }
}

/// Builds a record from the file name alone.
fn record_from_file_name(path: &Path) -> RunRecord {
    let id = run_id_from_path(path).unwrap_or_default().to_owned();
    let seconds = id.split('-').next().and_then(|stamp| stamp.parse::<u64>().ok()).unwrap_or(0);
    RunRecord {
        beginning: JournalHeader { id, ..JournalHeader::default() },
        began_unix_ms: seconds.saturating_mul(1000),
        last_unix_ms: seconds.saturating_mul(1000),
        outcome: RunStatus::Died,
        exit: None,
        message: None,
        check: false,
        damaged: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::event::EventSink;
    use super::super::journal::Journal;
    use super::*;

    fn begin(directory: &Path, id: &str) -> Journal {
        let text = |text: &str| text.to_owned();
        let beginning = JournalHeader {
            id: text(id),
            what: text("up"),
            inventory: text("/home/ada/inventory.yaml"),
            cluster: text("lab"),
            by: text("ada@laptop pid 1"),
            version: text("1"),
        };
        Journal::begin(directory, &beginning).unwrap()
    }

    #[test]
    fn outcome_is_running_ok_failed_or_died() {
        let dir = tempfile::tempdir().unwrap();
        let runs = dir.path().join("runs");
        assert!(list(&runs).unwrap().next().is_none());
        let outcomes = || -> Vec<_> {
            let mut paths = Vec::from_iter(list(&runs).unwrap());
            paths.sort_by(|one, other| one.beginning.id.cmp(&other.beginning.id));
            paths.into_iter().map(|record| (record.beginning.id, record.outcome)).collect()
        };
        let mut good = begin(&runs, "100-1");
        good.event(&Event::Warning { message: "mind the step".to_owned() });
        assert_eq!(outcomes(), [("100-1".to_owned(), RunStatus::Running)]);
        good.end(&JournalFooter::default());
        drop(good);
        let mut bad = begin(&runs, "100-2");
        bad.end(&JournalFooter { exit: 2, message: Some("failed on server1".to_owned()) });
        drop((bad, begin(&runs, "200-3")));
        let expected =
            [("100-1", RunStatus::Ok), ("100-2", RunStatus::Failed), ("200-3", RunStatus::Died)];
        assert_eq!(outcomes(), expected.map(|(id, outcome)| (id.to_owned(), outcome)));

        let history = load_run(&runs, "100-1").unwrap().unwrap();
        assert_eq!(history.events.len(), 1);
        assert_eq!(history.record.beginning.cluster, "lab");
        assert_eq!(load_run(&runs, "last").unwrap().unwrap().record.beginning.id, "200-3");
        assert!(load_run(&runs, "100").unwrap().is_none(), "two runs have this prefix");
        assert_eq!(load_run(&runs, "2").unwrap().unwrap().record.beginning.id, "200-3");
        assert!(load_run(&runs, "7").unwrap().is_none());
    }

    #[test]
    fn the_steps_of_a_command_are_one_run_with_the_outcome_of_the_command() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = begin(dir.path(), "100-1-2");
        for id in ["100-1-2", "105-1-3"] {
            let mut step = crate::journal::step_journal(&journal).unwrap();
            step.event(&Event::Run { id: id.to_owned(), playbook: String::new(), check: false });
            step.end(&JournalFooter::default());
        }
        assert_eq!(list(dir.path()).unwrap().next().unwrap().outcome, RunStatus::Running);
        journal.end(&JournalFooter { exit: 2, message: Some("s1 is not ready".to_owned()) });
        assert_eq!(list(dir.path()).unwrap().count(), 1);
        let history = load_run(dir.path(), "105-1-3").unwrap().unwrap();
        assert_eq!((history.events.len(), history.record.exit), (2, Some(2)));
    }

    #[test]
    fn torn_lines_are_skipped_and_old_journals_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1700000000-7.jsonl");
        let mut file = File::create(&path).unwrap();
        let run =
            r#"{"event":"run","id":"1700000000-7","playbook":"site.yml (built in)","check":true}"#;
        let warning = r#"{"event":"warning","message":"x"}"#;
        write!(file, "{run}\n{{\"event\":\"wa\n{warning}\n{{\"eve").unwrap();
        let history = load_run(dir.path(), "1700000000-7").unwrap().unwrap();
        assert_eq!((history.events.len(), history.record.damaged), (2, 2));
        assert_eq!(history.record.beginning.what, "site.yml (built in)");
        assert_eq!(history.record.began_unix_ms, 1_700_000_000_000);
        assert_eq!((history.record.outcome, history.record.check), (RunStatus::Died, true));
    }

    #[test]
    fn only_journals_that_are_old_and_not_among_the_last_expire() {
        let dir = tempfile::tempdir().unwrap();
        for second in 1..=1010 {
            File::create(dir.path().join(format!("{second}-7.jsonl"))).unwrap();
        }
        for (now, oldest) in [(KEPT_SECONDS, 1), (KEPT_SECONDS + 5, 5), (u64::MAX, 11)] {
            expire(dir.path(), now).unwrap();
            assert_eq!(list(dir.path()).unwrap().last().unwrap().began_unix_ms, oldest * 1000);
        }
    }
}
