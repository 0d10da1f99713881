//! The journals of runs, in `$XDG_STATE_HOME/k3sup-rs/runs`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use etcetera::BaseStrategy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::history::{RunHistory, RunRecord, RunStatus};
use k3sup_rs_runner::operator::owner;
use k3sup_rs_runner::{Journal, JournalFooter, JournalHeader, history, step_journal};
use k3sup_rs_safeguards::envelope::OperationRecord;

use crate::cluster_state::io_failure;
use crate::failures::no_home;
use crate::{Context, operation};

/// Returns the current time in seconds since the Unix epoch.
pub fn now_unix_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns a unique ID for a new run, and its start time in seconds since the Unix epoch.
pub(crate) fn new_run_id() -> (String, String) {
    // One process may start several runs in the same second.
    static STARTED: AtomicU32 = AtomicU32::new(0);
    let stamp = now_unix_s().to_string();
    let id = match STARTED.fetch_add(1, Ordering::Relaxed) {
        0 => format!("{stamp}-{}", std::process::id()),
        earlier_runs => format!("{stamp}-{}-{}", std::process::id(), earlier_runs + 1),
    };
    (id, stamp)
}

/// Returns the journal for the run `id` of the given command. All steps of an operation share one, which
/// lasts until [`end`].
pub(crate) fn start(
    id: &str,
    command: String,
    context: &Context,
    inventory: &Inventory,
) -> Result<Journal, Failure> {
    let options = &context.options;
    let Some(envelope) = &context.envelope else { return create(id, command, options, inventory) };
    let mut shared = context.journal.lock();
    let journal = if let Some(journal) = shared.take() {
        journal
    } else {
        // A step may know more of the arguments than the operation does.
        let line = &envelope.command_line;
        let command = if command.starts_with(line.as_str()) { command } else { line.clone() };
        create(id, command, options, inventory)?
    };
    let journal = shared.insert(journal);
    step_journal(journal).map_err(|error| io_failure(journal.path(), &error))
}

/// Ends the journal of the operation of `context`, if it has one.
pub(crate) fn end(context: &Context, failure: Option<&Failure>) {
    let journal = context.journal.lock().take();
    if let Some(mut journal) = journal {
        journal.end(&footer(failure));
    }
}

/// Returns the last line of a run that has ended with `failure`, or has succeeded.
pub(crate) fn footer(failure: Option<&Failure>) -> JournalFooter {
    failure.map_or_else(JournalFooter::default, |failure| JournalFooter {
        exit: failure.code as u8,
        message: Some(failure.message.clone()),
    })
}

fn create(
    id: &str,
    command: String,
    options: &crate::RunOptions,
    inventory: &Inventory,
) -> Result<Journal, Failure> {
    // A host list and standard input are not paths.
    let absolute = |source: String| match std::path::absolute(&source) {
        Ok(path) if path.exists() => path.display().to_string(),
        _ => source,
    };
    let sources: Vec<String> = options.sources().into_iter().map(absolute).collect();
    let header = JournalHeader {
        id: id.to_owned(),
        what: command,
        inventory: sources.join(" -i "),
        cluster: inventory.cluster_name.clone(),
        by: owner(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let directory = directory()?;
    // Another run may be deleting the same journals, and the next one tries again.
    drop(history::expire(&directory, now_unix_s()));
    Journal::begin(&directory, &header).map_err(|error| io_failure(&directory, &error))
}

/// Returns the runs, newest first, optionally only those on `cluster`. Each is read when it is reached.
pub fn list(cluster: Option<&str>) -> Result<impl Iterator<Item = RunRecord> + use<>, Failure> {
    let directory = directory()?;
    let records = history::list(&directory).map_err(|error| io_failure(&directory, &error))?;
    let cluster = cluster.map(str::to_owned);
    Ok(records
        .filter(move |run| cluster.as_ref().is_none_or(|name| run.beginning.cluster == *name)))
}

/// A run that changed a cluster, as the cluster's servers record it.
#[derive(Clone, Debug, serde::Serialize)]
pub struct RecordedRun {
    /// The summary.
    #[serde(flatten)]
    pub record: RunRecord,
    /// The Git commit of its inventory.
    pub commit: Option<String>,
    /// The lines of its plan.
    pub changes: Vec<String>,
}

impl From<RunRecord> for RecordedRun {
    fn from(record: RunRecord) -> Self {
        Self { record, commit: None, changes: Vec::new() }
    }
}

/// Returns the changes of all operators to the cluster of `inventory`, newest first.
pub async fn recorded(
    context: &Context,
    inventory: &Inventory,
) -> Result<Vec<RecordedRun>, Failure> {
    let context = &context.without_silent_servers();
    let records = operation::records(context, inventory).await?;
    let convert = |run: OperationRecord| {
        let outcome = match run.exit {
            Some(0) => RunStatus::Ok,
            Some(_) => RunStatus::Failed,
            None if records.running.as_ref() == Some(&run.id) => RunStatus::Running,
            None => RunStatus::Died,
        };
        let cluster = records.name.as_ref().unwrap_or(&inventory.cluster_name).clone();
        let (id, what, by) = (run.id, run.command_line, run.by);
        let record = RunRecord {
            beginning: JournalHeader { id, what, cluster, by, ..JournalHeader::default() },
            began_unix_ms: run.started_unix_s.saturating_mul(1000),
            last_unix_ms: run.ended_unix_s.saturating_mul(1000),
            outcome,
            exit: run.exit,
            message: None,
            check: false,
            damaged: 0,
        };
        RecordedRun { record, commit: run.commit, changes: run.changes }
    };
    Ok(records.operations.into_iter().rev().map(convert).collect())
}

/// Reads the journal of `run`: an ID, a unique prefix of one, or `last`.
pub fn read(run: &str) -> Result<Option<RunHistory>, Failure> {
    let directory = directory()?;
    history::load_run(&directory, run).map_err(|error| io_failure(&directory, &error))
}

fn directory() -> Result<PathBuf, Failure> {
    let base = etcetera::choose_base_strategy().map_err(no_home)?;
    let state = base.state_dir().unwrap_or_else(|| base.data_dir());
    Ok(state.join("k3sup-rs/runs"))
}
