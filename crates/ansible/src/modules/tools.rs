//! Helpers for the commands that modules run on a host, as queries or as changes.

use k3sup_rs_cluster::protocol::{Change, CommandSpec, Done, Output, Read};
use serde_json::{Map, Value as Json};

use super::types::{Input, PlanError, World};

/// The timeout of a query, in milliseconds.
const ASK_TIMEOUT_MS: u64 = 60_000;

/// The timeout of a change, in milliseconds. Package downloads can be slow.
const WORK_TIMEOUT_MS: u64 = 3_600_000;

fn command(argv: &[&str], timeout_ms: u64) -> CommandSpec {
    CommandSpec {
        argv: argv.iter().map(ToString::to_string).collect(),
        env: vec![("LC_ALL".to_owned(), "C.UTF-8".to_owned())],
        timeout_ms,
        ..CommandSpec::default()
    }
}

/// Returns a read that runs a command without side effects.
pub(super) fn ask(argv: &[&str]) -> Read {
    Read::Command(command(argv, ASK_TIMEOUT_MS))
}

/// Returns a command that changes the host. A non-zero exit status is an error and skips the
/// remaining changes.
pub(super) fn work(argv: &[&str]) -> CommandSpec {
    CommandSpec { strict: true, ..command(argv, WORK_TIMEOUT_MS) }
}

/// Wraps [`work`] in a change.
pub(super) fn run(argv: &[&str]) -> Change {
    Change::Run(work(argv))
}

impl World {
    /// Returns the stdout of a query command, or `None` if the command failed.
    pub(super) fn said(&self, argv: &[&str]) -> Result<Option<String>, PlanError> {
        let output = self.output(&ask(argv))?;
        Ok((output.status == 0).then(|| text(&output.stdout)))
    }

    /// Returns the fields of the entry for `key` in a `getent` database.
    pub(super) fn entry(
        &self,
        database: &str,
        key: &str,
    ) -> Result<Option<Vec<String>>, PlanError> {
        let said = self.said(&["getent", database, key])?;
        let line = said.as_deref().and_then(|said| said.lines().next());
        Ok(line.map(|line| line.split(':').map(str::to_owned).collect()))
    }
}

/// Converts bytes to a string without trailing whitespace.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

/// Returns the command outputs in `done`.
pub(super) fn outputs(done: &[Done]) -> impl DoubleEndedIterator<Item = &Output> {
    done.iter().filter_map(|done| match done {
        Done::Output(output) => Some(output),
        _ => None,
    })
}

/// Builds the result for scripts that report their own status. Their last line is `changed` or
/// `unchanged` and is removed from the output.
pub(super) fn judged(_: &Input, result: &mut Map<String, Json>, done: &[Done]) {
    let Some(output) = outputs(done).next_back() else { return };
    let said = text(&output.stdout);
    let (before, last) = said.rsplit_once('\n').unwrap_or(("", &said));
    if matches!(last, "changed" | "unchanged") {
        result.insert("changed".to_owned(), (last == "changed").into());
        result.insert("stdout".to_owned(), before.into());
    }
}
