//! Starts no node of a rolling maintenance that is unlikely to finish before the command's deadline.
//!
//! A node's turn lasts from the first change of a wave to the end of that wave. It is never cut short.

use std::time::{Duration, Instant, SystemTime};

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::Envelope;
use crate::Run;

/// The time that a node is given until one has been measured.
const FIRST_GUESS: Duration = Duration::from_mins(5);

/// The turns of one command.
#[derive(Default)]
pub(super) struct Turns {
    started_at: Option<Instant>,
    /// Whether the current turn restarts a node. Other turns say little about the next one.
    restarts: bool,
    /// The longest turn with a restart, in seconds.
    pub(super) longest_s: Option<u64>,
}

/// Returns the time that the next turn may need, from the longest turns of this run and of the last one,
/// in seconds. The user's own `estimate` replaces the latter.
fn expected(own_s: Option<u64>, earlier_s: Option<u64>, estimate: Option<u64>) -> Duration {
    let with_margin = |seconds: u64| seconds.saturating_add(seconds.div_ceil(2));
    let seconds = estimate.or(earlier_s.map(with_margin)).max(own_s.map(with_margin));
    seconds.map_or(FIRST_GUESS, Duration::from_secs)
}

impl Envelope {
    /// Fails if a turn of the nodes `next` would probably end after the deadline.
    pub fn require_time_for(&self, next: &str) -> Result<(), Failure> {
        let Some(deadline) = self.deadline else { return Ok(()) };
        let needed = {
            let state = self.state.lock();
            let mut runs = state.history.operations.iter().rev();
            let earlier_s =
                runs.find_map(|it| it.longest_turn_s.filter(|_| it.command == self.spec.command));
            let estimate =
                self.inventory.servers().find_map(|it| it.settings().maintenance_node_time());
            expected(state.turns.longest_s, earlier_s, estimate)
        };
        let format =
            |time: Duration| humantime::format_duration(Duration::from_secs(time.as_secs()));
        let reason = match deadline.duration_since(SystemTime::now()) {
            Ok(left) if left >= needed => return Ok(()),
            Ok(left) => format!(
                "a node may need {}, and the deadline is in {}",
                format(needed),
                format(left)
            ),
            Err(_) => "the deadline has passed".to_owned(),
        };
        Err(Failure::new(ExitCode::Postponed, format!("stopped before {next}: {reason}"))
            .hint("to continue, run the command again with a later deadline; `maintenance_node_time` corrects the estimate"))
    }
}

fn envelope<'a>(run: &Run<'a>) -> Option<&'a Envelope> {
    run.policy.envelope().filter(|it| it.spec.takes_deadline() && !run.context.options.check)
}

/// Fails if it is too late to disrupt the hosts at `indices`.
pub(crate) fn require_time(run: &Run<'_>, indices: &[usize]) -> Result<(), Failure> {
    let names = run.host_names(indices);
    // A killed run may have left this node cordoned.
    let is_unfinished = names.iter().any(|name| run.policy.transactions.is_open(name));
    envelope(run).filter(|_| !is_unfinished).map_or(Ok(()), |it| it.require_time_for(&list(&names)))
}

/// Precedes a change of the hosts at `indices`. Their first change, and one that `restarts` them, need the time for a whole turn.
pub(crate) fn before_change(
    run: &Run<'_>,
    indices: &[usize],
    restarts: bool,
) -> Result<(), Failure> {
    let Some(envelope) = envelope(run).filter(|_| !indices.is_empty()) else { return Ok(()) };
    if restarts || envelope.state.lock().turns.started_at.is_none() {
        require_time(run, indices)?;
    }
    let turns = &mut envelope.state.lock().turns;
    turns.started_at.get_or_insert_with(Instant::now);
    turns.restarts |= restarts;
    Ok(())
}

/// Ends the current turn, if there is one.
pub(crate) fn after_wave(run: &Run<'_>) {
    let Some(envelope) = envelope(run) else { return };
    let turns = &mut envelope.state.lock().turns;
    let restarts = std::mem::take(&mut turns.restarts);
    let seconds = turns.started_at.take().filter(|_| restarts).map(|it| it.elapsed().as_secs() + 1);
    turns.longest_s = turns.longest_s.max(seconds);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_known_turn_counts_with_a_margin() {
        let seconds = |own, earlier, estimate| expected(own, earlier, estimate).as_secs();
        assert_eq!(seconds(None, None, None), 300);
        assert_eq!(seconds(Some(40), None, None), 60);
        assert_eq!(seconds(Some(40), Some(100), None), 150);
        assert_eq!(seconds(None, Some(7200), Some(90)), 90);
        assert_eq!(seconds(Some(100), Some(7200), Some(90)), 150);
    }
}
