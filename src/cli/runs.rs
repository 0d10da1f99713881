//! `k3sup-rs runs`: shows the runs of the control node, and the changes that a cluster's servers
//! record.
//!
//! A record's `beginning` is the header of the run's journal: `what` is the operation, such as
//! `up`, and `by` is who started it. `damaged` counts the journal's unreadable lines.

use std::time::{Duration, UNIX_EPOCH};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::cluster_state;
use k3sup_rs_ops::journal::{self, RecordedRun};
use k3sup_rs_runner::history::{RunHistory, RunRecord, RunStatus};

use super::output::{self, Format};
use super::target::Target;
use crate::report::style::Style;
use crate::report::text::{Detail, lines};

/// Subcommands of `runs`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the runs, newest first
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Show the events of a run, in order
    Show(Show),
}

/// Arguments of `runs ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs runs ls
  k3sup-rs runs ls --cluster prod --limit 5
  k3sup-rs runs ls --output json

RESULT is ok, failed (with the exit code), postponed, running or died. A run that died was killed:
run it again to finish the remaining work. Journals are stored in $XDG_STATE_HOME/k3sup-rs/runs.
Runs with --check have no journal. With an inventory, the list includes the changes that other
operators made to its cluster.")]
pub(crate) struct Ls {
    /// Show only runs on this cluster
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Maximum number of runs to show
    #[arg(long, short = 'n', default_value_t = 20, value_name = "COUNT")]
    limit: usize,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    target: Target,
}

/// Arguments of `runs show`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs runs show last
  k3sup-rs runs show 1795689600-4711
  k3sup-rs runs show last --output json")]
pub(crate) struct Show {
    /// Run ID, a unique prefix of one, or `last` for the newest run
    run: String,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    target: Target,
}

/// Runs a `runs` subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Ls(args) => ls(args),
        Command::Show(args) => show(args),
    }
}

/// Returns the changes that the servers of the inventory record. This command also works offline, so
/// it contacts them only if the inventory was named, or this machine has managed their cluster.
fn recorded_runs(target: &Target) -> Result<Vec<RecordedRun>, Failure> {
    let (context, is_default) = (target.context(Format::Text), target.inventory.is_default());
    let inventory = match context.inventory() {
        Ok(inventory)
            if !is_default || cluster_state::directory(&inventory.cluster_name)?.exists() =>
        {
            inventory
        }
        Err(failure) if !is_default => {
            output::error(&format!("warning: the inventory is not used: {}", failure.message));
            return Ok(Vec::new());
        }
        _ => return Ok(Vec::new()),
    };
    let mut runs = Vec::new();
    super::block_on(async {
        match journal::recorded(&context, &inventory).await {
            Ok(recorded) => runs = recorded,
            Err(failure) => output::error(&format!(
                "warning: other operators' changes are missing: {}",
                failure.message
            )),
        }
        Ok(())
    })?;
    Ok(runs)
}

/// Adds the `recorded` runs to the `local` ones. One process may have written several journals.
fn merge(local: Vec<RunRecord>, recorded: Vec<RecordedRun>) -> Vec<RecordedRun> {
    let mut runs: Vec<RecordedRun> = local.into_iter().map(RecordedRun::from).collect();
    let mut others = Vec::new();
    for run in recorded {
        let RunRecord { beginning, began_unix_ms, last_unix_ms, .. } = &run.record;
        let is_same = |local: &&mut RecordedRun| {
            let RunRecord { beginning: local, began_unix_ms: began, .. } = &local.record;
            let is_during = (*began_unix_ms..last_unix_ms.saturating_add(60_000)).contains(began);
            local.by == beginning.by && (local.id == beginning.id || is_during)
        };
        match runs.iter_mut().find(is_same) {
            Some(local) => (local.commit, local.changes) = (run.commit, run.changes),
            None => others.push(run),
        }
    }
    runs.append(&mut others);
    runs.sort_by_key(|run| std::cmp::Reverse(run.record.began_unix_ms));
    runs
}

fn ls(args: &Ls) -> Result<(), Failure> {
    let local = journal::list(args.cluster.as_deref())?.take(args.limit).collect();
    let mut records = merge(local, recorded_runs(&args.target)?);
    records
        .retain(|it| args.cluster.as_ref().is_none_or(|name| *name == it.record.beginning.cluster));
    records.truncate(args.limit);
    match args.output {
        Format::Json => output::json(&records),
        Format::Text => output::line(&table(&records, journal::now_unix_s())),
    }
}

fn table(records: &[RecordedRun], now_unix_s: u64) -> String {
    let mut table =
        output::table(["RUN", "BEGAN", "AGE", "TOOK", "CLUSTER", "WHAT", "BY", "RESULT"]);
    for RecordedRun { record, .. } in records {
        let duration_ms = record.last_unix_ms.saturating_sub(record.began_unix_ms);
        table.add_row([
            record.beginning.id.clone(),
            time(record.began_unix_ms),
            output::age(now_unix_s.saturating_sub(record.began_unix_ms / 1000)),
            format!("{}.{}s", duration_ms / 1000, duration_ms % 1000 / 100),
            or_dash(&record.beginning.cluster),
            or_dash(&record.beginning.what),
            or_dash(&record.beginning.by),
            result(record),
        ]);
    }
    output::render(&mut table)
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

fn result(record: &RunRecord) -> String {
    let is_postponed = record.exit == Some(ExitCode::Postponed as u8);
    let failed = if is_postponed { "postponed" } else { "failed" };
    match (record.outcome, record.exit, &record.message) {
        (RunStatus::Ok, ..) => "ok".to_owned(),
        (RunStatus::Failed, Some(exit), Some(message)) => {
            let line = message.lines().next().unwrap_or_default();
            format!("{failed} ({exit}): {line}")
        }
        (RunStatus::Failed, ..) => failed.to_owned(),
        (RunStatus::Running, ..) => "running".to_owned(),
        (RunStatus::Died, ..) => "died".to_owned(),
    }
}

fn show(args: &Show) -> Result<(), Failure> {
    if let Some(history) = journal::read(&args.run)? {
        return match args.output {
            Format::Json => output::json(&history),
            Format::Text => output::line(&text(&history, &[])),
        };
    }
    let mut runs = recorded_runs(&args.target)?;
    runs.retain(|run| run.record.beginning.id.starts_with(&args.run));
    let [run] = runs.as_slice() else {
        let message = format!("there is no run `{}`, or the prefix is ambiguous", args.run);
        return Err(
            Failure::new(ExitCode::BadInput, message).hint("list the runs with `k3sup-rs runs ls`")
        );
    };
    if args.output == Format::Json {
        return output::json(run);
    }
    let commit = run.commit.iter().map(|commit| format!("commit     {commit}"));
    let details: Vec<_> =
        commit.chain(run.changes.iter().map(|it| format!("change     {it}"))).collect();
    output::line(&text(&RunHistory { record: run.record.clone(), events: Vec::new() }, &details))
}

fn text(history: &RunHistory, details: &[String]) -> String {
    let RunRecord { beginning, began_unix_ms, last_unix_ms, .. } = &history.record;
    let mut output_lines = vec![
        format!("run        {}", beginning.id),
        format!("what       {}", or_dash(&beginning.what)),
        format!("cluster    {}", or_dash(&beginning.cluster)),
        format!("inventory  {}", or_dash(&beginning.inventory)),
        format!("by         {}", or_dash(&beginning.by)),
        format!("version    {}", or_dash(&beginning.version)),
        format!("began      {}", time(*began_unix_ms)),
        format!("last event {}", time(*last_unix_ms)),
        format!("result     {}", result(&history.record)),
    ];
    output_lines.extend_from_slice(details);
    let style = Style { colour: output::supports_colour(&std::io::stdout()) };
    let detail = Detail { diff: true, verbosity: 1, style };
    for (timestamp, event) in &history.events {
        let event_lines = lines(event, detail);
        let clock = clock(*timestamp);
        output_lines.extend(event_lines.into_iter().map(|line| match line.as_str() {
            "" => line,
            _ => format!("{clock}  {line}"),
        }));
    }
    if history.record.damaged > 0 {
        output_lines
            .push(format!("\n{} lines of the journal cannot be read", history.record.damaged));
    }
    if history.record.outcome == RunStatus::Died && !beginning.inventory.is_empty() {
        output_lines.push(format!(
            "\nThe run ended unexpectedly. Run it again to resume: k3sup-rs {} -i {}",
            or_dash(&beginning.what),
            or_dash(&beginning.inventory)
        ));
    }
    output_lines.join("\n")
}

/// Formats a timestamp like `2026-11-21T10:45:00Z`.
fn time(unix_ms: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    time.map_or_else(
        || "?".to_owned(),
        |timestamp| humantime::format_rfc3339_seconds(timestamp).to_string(),
    )
}

/// Formats a UTC time of day like `10:45:00.123`.
fn clock(unix_ms: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    let text = time.map(|timestamp| humantime::format_rfc3339_millis(timestamp).to_string());
    text.and_then(|text| text.get(11..23).map(str::to_owned)).unwrap_or_default()
}
