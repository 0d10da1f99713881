//! The run's journal: one line per event, written before the run continues.
//!
//! A killed run loses no line. Lines are synced in the background, so a power cut of the control
//! node can lose those of the last second.
//!
//! The journal is for users who want to know what a run did ([`super::history`] reads it). Runs
//! never read it, because the hosts are the source of truth. A run locks its journal for as long as
//! it lives, which distinguishes a run that died from one in progress.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k3sup_rs_core::error::ExitCode;
use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use super::RunSummary;
use super::event::{Event, EventSink};

/// The time for which new lines are collected before they are synced together.
const SYNC_DELAY: Duration = Duration::from_secs(1);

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
    sync_requests: SyncSender<()>,
    /// Whether this is the handle of one step of the run.
    is_step: bool,
    /// The outcome of the step that has ended last.
    last_step: Arc<Mutex<JournalFooter>>,
}

/// Returns a handle through which one step writes to `journal`, without ending it.
///
/// # Errors
/// Returns an error if the file's descriptor cannot be duplicated.
pub fn step_journal(journal: &Journal) -> io::Result<Journal> {
    Ok(Journal {
        file: journal.file.try_clone()?,
        path: journal.path.clone(),
        failed: journal.failed,
        sync_requests: journal.sync_requests.clone(),
        is_step: true,
        last_step: Arc::clone(&journal.last_step),
    })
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
        // A clone of `file` would share its lock, and hold it after the journal is dropped.
        let sync_requests = sync_in_background(File::open(&path)?)?;
        let (is_step, last_step) = (false, Arc::default());
        let mut journal = Self { file, path, failed: false, sync_requests, is_step, last_step };
        journal.append(&BoundaryEntry::Begin(header))?;
        journal.file.sync_data()?;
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
        if self.is_step {
            self.last_step.lock().clone_from(footer);
            return;
        }
        // A step has masked the secrets that only it knew.
        let of_step = self.last_step.lock().clone();
        let footer =
            if footer.exit != 0 && of_step.exit == footer.exit { &of_step } else { footer };
        self.append_or_warn(&BoundaryEntry::End(footer));
        if let Err(error) = self.file.sync_data() {
            tracing::warn!("cannot sync the journal {}: {error}", self.path.display());
        }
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
        // If the queue is full, the pending sync covers this line.
        let _ = self.sync_requests.try_send(());
        Ok(())
    }
}

/// Starts a thread that syncs `file` on request, until the returned sender is dropped.
fn sync_in_background(file: File) -> io::Result<SyncSender<()>> {
    let (sender, requests) = sync_channel(1);
    std::thread::Builder::new().name("journal".to_owned()).spawn(move || {
        for () in requests {
            std::thread::sleep(SYNC_DELAY);
            // The sync at the end of the run reports the same error.
            let _ = file.sync_data();
        }
    })?;
    Ok(sender)
}

impl EventSink for Journal {
    fn event(&mut self, event: &Event) {
        if !matches!(event, Event::Connect { .. } | Event::Upload { .. }) {
            self.append_or_warn(event);
        }
    }
}
