//! Lets a repeated `restart` or `reboot --all` continue after the last node that has finished.
//!
//! The other commands see on a node whether it still needs them.

use k3sup_rs_core::error::ExitCode;

use super::observation::{Depth, Observation, observe};
use super::recording::{changes, now_unix_s, write};
use super::spec::Resume;
use super::{Envelope, OperationRecord, Participation};
use crate::Run;

/// The age after which an unfinished run no longer counts: the new one has another reason by then.
const ATTEMPT_AGE_MAX_S: u64 = 24 * 3600;

/// The same for a run that has stopped at its deadline, whose next window may be a month later.
const POSTPONED_AGE_MAX_S: u64 = 100 * 24 * 3600;

fn envelope<'a>(run: &Run<'a>) -> Option<&'a Envelope> {
    let envelope = run.policy.participation.map(Participation::envelope);
    envelope.filter(|envelope| {
        let is_given = |argument: &&str| envelope.command_line.split(' ').any(|it| it == *argument);
        matches!(envelope.spec.resume, Resume::Continue(arguments) if arguments.iter().all(is_given))
    })
}

/// Returns those of the `earlier` operations that a run of `line` continues. Days and other commands may lie
/// between two maintenance windows.
fn continued<'a>(
    earlier: impl DoubleEndedIterator<Item = &'a OperationRecord>,
    line: &'a str,
    now_unix_s: u64,
) -> impl Iterator<Item = &'a OperationRecord> {
    let mut follows_directly = true;
    let attempts = earlier.rev().filter_map(move |it| {
        follows_directly &= it.command_line == line;
        (it.command_line == line).then_some((it, follows_directly))
    });
    let counts = move |(attempt, follows_directly): &(&OperationRecord, bool)| {
        let age_s = now_unix_s.saturating_sub(attempt.started_unix_s);
        match attempt.exit {
            Some(0) => false,
            Some(code) if code == ExitCode::Postponed as u8 => age_s <= POSTPONED_AGE_MAX_S,
            _ => *follows_directly && age_s <= ATTEMPT_AGE_MAX_S,
        }
    };
    attempts.take_while(counts).map(|(attempt, _)| attempt)
}

/// Returns whether an unsuccessful run of the same command has finished `host`, and says so.
pub(crate) fn is_finished(run: &Run<'_>, host: &str) -> bool {
    let Some(envelope) = envelope(run) else { return false };
    let line = envelope.repeatable_line(run);
    let state = envelope.state.lock();
    let earlier = state.history.operations.iter().filter(|it| it.id != envelope.id);
    let is_finished = continued(earlier, &line, now_unix_s())
        .any(|it| it.finished_hosts.iter().any(|name| name == host));
    if is_finished {
        run.context.warn(format!(
            "{host} is skipped and only checked, because the unfinished `{line}` has already restarted it"
        ));
    }
    is_finished
}

/// Notes that the hosts at `indices` are finished, also in the history's entry of this run.
pub(crate) async fn record(run: &mut Run<'_>, indices: &[usize]) {
    if let Some(participation) = run.policy.participation {
        participation.envelope().state.lock().disrupted.extend(run.host_names(indices));
    }
    let Some(envelope) = envelope(run).filter(|_| !indices.is_empty()) else { return };
    {
        let mut state = envelope.state.lock();
        let operations = &mut state.history.operations;
        let Some(entry) = operations.iter_mut().find(|it| it.id == envelope.id) else { return };
        entry.finished_hosts.extend(run.host_names(indices));
        state.history.serial = state.history.serial.saturating_add(1);
    }
    observe(run, Depth::Files).await;
    write(run, changes(run, envelope, &Observation::of(run), false)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_postponed_run_is_continued_after_days_and_other_commands() {
        let run = |line: &str, exit| OperationRecord {
            command_line: line.to_owned(),
            exit: Some(exit),
            ..OperationRecord::default()
        };
        let count = |runs: &[_], days: u64| continued(runs.iter(), "reboot", days * 86_400).count();
        assert_eq!(count(&[run("reboot", 10), run("reboot", 10), run("up", 0)], 7), 2);
        assert_eq!(count(&[run("reboot", 10), run("reboot", 0)], 0), 0);
        assert_eq!(count(&[run("reboot", 2)], 0), 1);
        assert_eq!(count(&[run("reboot", 2)], 2), 0);
        assert_eq!(count(&[run("reboot", 2), run("up", 0)], 0), 0);
    }
}
