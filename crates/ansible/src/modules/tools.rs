//! Programs of the host that a module asks, or lets work.

use serde_json::{Map, Value as Json};

use super::types::{Input, PlanError, World};
use k3sup_rs_cluster::protocol::{Change, CommandSpec, Done, Output, Read};

/// How long a question may take, in milliseconds.
const ASK_TIMEOUT_MS: u64 = 60_000;

/// How long work may take, in milliseconds: packages come over slow lines.
const WORK_TIMEOUT_MS: u64 = 3_600_000;

fn command(argv: &[&str], timeout_ms: u64) -> CommandSpec {
    CommandSpec {
        argv: argv.iter().map(ToString::to_string).collect(),
        env: vec![("LC_ALL".to_owned(), "C.UTF-8".to_owned())],
        timeout_ms,
        ..CommandSpec::default()
    }
}

/// A question: a program that changes nothing.
pub(super) fn ask(argv: &[&str]) -> Read {
    Read::Command(command(argv, ASK_TIMEOUT_MS))
}

/// Work: any end but status 0 is an error, and what would follow is not done.
pub(super) fn work(argv: &[&str]) -> CommandSpec {
    CommandSpec { strict: true, ..command(argv, WORK_TIMEOUT_MS) }
}

/// [`work`] as a change.
pub(super) fn run(argv: &[&str]) -> Change {
    Change::Run(work(argv))
}

impl World {
    /// What a question's answer is, if it ended well.
    pub(super) fn said(&self, argv: &[&str]) -> Result<Option<String>, PlanError> {
        let output = self.output(&ask(argv))?;
        Ok((output.status == 0).then(|| text(&output.stdout)))
    }

    /// The line of `key` in a database of accounts and the like, by its fields.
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

/// Bytes as text, without line breaks at the end.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

/// The outputs among `done`.
pub(super) fn outputs(done: &[Done]) -> impl DoubleEndedIterator<Item = &Output> {
    done.iter().filter_map(|done| match done {
        Done::Output(output) => Some(output),
        _ => None,
    })
}

/// For programs that say themselves whether they changed something: their last line is `changed` or
/// `unchanged`, and no part of what they printed.
pub(super) fn judged(_: &Input, result: &mut Map<String, Json>, done: &[Done]) {
    let Some(output) = outputs(done).next_back() else { return };
    let said = text(&output.stdout);
    let (before, last) = said.rsplit_once('\n').unwrap_or(("", &said));
    if matches!(last, "changed" | "unchanged") {
        result.insert("changed".to_owned(), (last == "changed").into());
        result.insert("stdout".to_owned(), before.into());
    }
}
