//! Lets a repeated `restart` or `reboot --all` continue after the last node that has finished.
//!
//! The other commands see on a node whether it still needs them.

use super::observation::{Depth, Observation, observe};
use super::recording::{changes, now_unix_s, write};
use super::spec::Resume;
use super::{Envelope, Participation};
use crate::Run;

/// The age after which an unfinished run no longer counts: the new one has another reason by then.
const ATTEMPT_AGE_MAX_S: u64 = 24 * 3600;

fn envelope<'a>(run: &Run<'a>) -> Option<&'a Envelope> {
    let envelope = run.policy.participation.map(Participation::envelope);
    envelope.filter(|envelope| {
        let is_given = |argument: &&str| envelope.command_line.split(' ').any(|it| it == *argument);
        matches!(envelope.spec.resume, Resume::Continue(arguments) if arguments.iter().all(is_given))
    })
}

/// Returns whether an unsuccessful run of the same command has finished `host`, and says so.
pub(crate) fn is_finished(run: &Run<'_>, host: &str) -> bool {
    let Some(envelope) = envelope(run) else { return false };
    let (line, since) =
        (envelope.repeatable_line(run), now_unix_s().saturating_sub(ATTEMPT_AGE_MAX_S));
    let state = envelope.state.lock();
    let earlier = state.history.operations.iter().rev().filter(|it| it.id != envelope.id);
    let is_finished = earlier
        .take_while(|it| {
            it.command_line == line && it.exit != Some(0) && it.started_unix_s >= since
        })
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
