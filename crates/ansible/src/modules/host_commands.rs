//! Helpers for the commands that modules run on a host, as queries or as changes.

use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, Output, Read};
use serde_json::{Map, Value as Json};

use super::files::paths::observe_path;
use super::types::{HostState, ModuleInput, ModulePlan, PlanError};

/// The timeout of a query, in milliseconds.
const QUERY_TIMEOUT_MS: u64 = 60_000;

/// The timeout of a change, in milliseconds. Package downloads can be slow.
const CHANGE_TIMEOUT_MS: u64 = 3_600_000;

fn command(argv: &[&str], timeout_ms: u64) -> CommandSpec {
    CommandSpec {
        argv: argv.iter().map(ToString::to_string).collect(),
        env: vec![("LC_ALL".to_owned(), "C.UTF-8".to_owned())],
        timeout_ms,
        ..CommandSpec::default()
    }
}

/// Returns a read that runs a command without side effects.
pub(super) fn query_command(argv: &[&str]) -> Read {
    query_command_in(argv, &[])
}

/// Like [`query_command`], with a task's `environment`.
pub(super) fn query_command_in(argv: &[&str], environment: &[(String, String)]) -> Read {
    let mut command = command(argv, QUERY_TIMEOUT_MS);
    add_missing_variables(&mut command, environment);
    Read::Command(command)
}

/// A variable that a module sets itself, such as the locale of output that it parses, takes
/// precedence.
fn add_missing_variables(command: &mut CommandSpec, environment: &[(String, String)]) {
    let mut missing = environment.to_vec();
    missing.retain(|(name, _)| command.env.iter().all(|(set, _)| set != name));
    command.env.extend(missing);
}

/// Returns a read that runs a shell line while the host may be offline. `seconds` is the time for
/// connecting and running it.
pub(super) fn probe_command(line: &str, seconds: Option<u64>) -> Read {
    let timeout_ms = seconds.map_or(QUERY_TIMEOUT_MS, |seconds| seconds.max(1) * 1000);
    Read::Command(command(&["/bin/sh", "-c", line], timeout_ms))
}

/// Returns a command that changes the host. It is `strict`: a non-zero exit status is an error and
/// skips the remaining changes.
pub(super) fn change_command(argv: &[&str]) -> CommandSpec {
    CommandSpec { strict: true, ..command(argv, CHANGE_TIMEOUT_MS) }
}

/// Wraps [`change_command`] in a change.
pub(super) fn run(argv: &[&str]) -> Change {
    Change::Run(change_command(argv))
}

/// The `observe` function of a module that learns only while planning what it must read. Any change
/// invalidates these reads, so each item of a loop sees the changes of the items before it.
pub(super) fn observe_any_change(_: &Map<String, Json>) -> Vec<Read> {
    observe_path(Some("~"), |_| Vec::new())
}

impl ModulePlan {
    /// Passes the task's environment to all commands.
    pub(super) fn add_environment(&mut self, input: &ModuleInput) {
        for change in &mut self.changes {
            if let Change::Run(command) = change {
                add_missing_variables(command, &input.environment);
            }
        }
    }
}

impl HostState {
    /// Returns the stdout of a query command, or `None` if the command failed.
    pub(super) fn command_stdout(&self, argv: &[&str]) -> Result<Option<String>, PlanError> {
        let output = self.output(&query_command(argv))?;
        Ok((output.status == 0).then(|| text(&output.stdout)))
    }

    /// Returns the fields of the entry for `key` in a `getent` database.
    pub(super) fn getent_entry(
        &self,
        database: &str,
        key: &str,
    ) -> Result<Option<Vec<String>>, PlanError> {
        let stdout = self.command_stdout(&["getent", database, key])?;
        let line = stdout.as_deref().and_then(|stdout| stdout.lines().next());
        Ok(line.map(|line| line.split(':').map(str::to_owned).collect()))
    }
}

/// Converts bytes to a string without trailing whitespace.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

/// Returns the command outputs in `change_results`.
pub(super) fn outputs(change_results: &[ChangeResult]) -> impl DoubleEndedIterator<Item = &Output> {
    change_results.iter().filter_map(|change_results| match change_results {
        ChangeResult::Output(output) => Some(output),
        _ => None,
    })
}

/// Builds the result for scripts that report their own status. Their last line is `changed` or
/// `unchanged` and is removed from the output.
pub(super) fn conclude_self_reported(
    _: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    let Some(output) = outputs(change_results).next_back() else { return };
    let stdout = text(&output.stdout);
    let (before, last) = stdout.rsplit_once('\n').unwrap_or(("", &stdout));
    if matches!(last, "changed" | "unchanged") {
        result.insert("changed".to_owned(), (last == "changed").into());
        result.insert("stdout".to_owned(), before.into());
    }
}
