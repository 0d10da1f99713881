//! The run's journal: one line per event, written to disk before the run continues.
//!
//! The journal is for users who want to know what a run did ([`super::history`] reads it). Runs
//! never read it, because the hosts are the source of truth. A run locks its journal for as long as
//! it lives, which distinguishes a run that died from one in progress.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use k3sup_rs_core::error::ExitCode;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use super::RunSummary;
use super::event::{Event, EventSink};

/// The first line of a journal, which identifies the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalHeader {
    /// The run's unique ID.
    pub id: String,
    /// The operation, for example `up`.
    pub what: String,
    /// The absolute path of the inventory.
    pub inventory: String,
    /// The cluster's name.
    pub cluster: String,
    /// The user, machine and process, for example `ada@laptop pid 4711`.
    pub by: String,
    /// The program's version.
    pub version: String,
}

/// The last line of a journal, which records the outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalFooter {
    /// The exit code.
    pub exit: u8,
    /// A description of the failure and its cause, or `None` on success.
    pub message: Option<String>,
}

impl JournalFooter {
    /// Returns the outcome of a run that ran to completion.
    pub(super) fn from_summary(summary: &RunSummary) -> Self {
        let (code, description, hosts) = if !summary.failed.is_empty() {
            (ExitCode::HostFailed, "failed on", &summary.failed)
        } else if summary.unreachable.is_empty() {
            return Self::default();
        } else {
            (ExitCode::Unreachable, "cannot reach", &summary.unreachable)
        };
        Self { exit: code as u8, message: Some(format!("{description} {}", hosts.join(", "))) }
    }
}

/// The first or last entry of a journal.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum BoundaryEntry<'a> {
    Begin(&'a JournalHeader),
    End(&'a JournalFooter),
}

/// A journal entry with its timestamp.
#[derive(Serialize)]
struct JournalLine<T: Serialize> {
    at_unix_ms: u64,
    #[serde(flatten)]
    entry: T,
}

/// An append-only file, `<directory>/<run>.jsonl`, mode 0600.
#[derive(Debug)]
pub struct Journal {
    file: File,
    path: PathBuf,
    failed: bool,
}

impl Journal {
    /// Creates the journal of a run in `directory`, which is created with mode 0700 if it is
    /// missing.
    ///
    /// # Errors
    /// Returns an error if the directory or the file cannot be created or written.
    pub fn begin(directory: &Path, header: &JournalHeader) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let path = directory.join(format!("{}.jsonl", header.id));
        let file = OpenOptions::new().append(true).create_new(true).mode(0o600).open(&path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        let mut journal = Self { file, path, failed: false };
        journal.append(&BoundaryEntry::Begin(header))?;
        File::open(directory)?.sync_all()?;
        Ok(journal)
    }

    /// Returns the journal's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records the run's outcome. A journal without one belongs to a run that died or is still in
    /// progress.
    pub fn end(&mut self, footer: &JournalFooter) {
        self.append_or_warn(&BoundaryEntry::End(footer));
    }

    // A full disk on the control node must not abort work on hosts halfway.
    fn append_or_warn(&mut self, entry: &impl Serialize) {
        if self.failed {
            return;
        }
        if let Err(error) = self.append(entry) {
            tracing::warn!(
                "cannot write the journal {}, so later events are not recorded: {error}",
                self.path.display()
            );
            self.failed = true;
        }
    }

    fn append(&mut self, entry: &impl Serialize) -> io::Result<()> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at_unix_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let mut line = serde_json::to_vec(&JournalLine { at_unix_ms, entry })?;
        line.push(b'\n');
        self.file.write_all(&line)?;
        self.file.sync_data()
    }
}

impl EventSink for Journal {
    fn event(&mut self, event: &Event) {
        if !matches!(event, Event::Connect { .. } | Event::Upload { .. }) {
            self.append_or_warn(event);
        }
    }
}
