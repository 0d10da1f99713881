//! Decides whether a component that fails its health check is hung, or only slow.

use std::path::Path;
use std::time::Duration;

/// The time for which a component may be stopped by a signal.
const STOPPED_LIMIT: Duration = Duration::from_secs(10);

/// The time for which an idle component that has been healthy may give no response.
const SILENT_LIMIT: Duration = Duration::from_secs(60);

/// The idle time, or the CPU time, that a component may spend without passing its check.
const FAILING_LIMIT: Duration = Duration::from_secs(600);

/// The most that one check counts for. A longer one means that the node itself did not get to run.
const STEP_MAX: Duration = Duration::from_secs(6);

/// The outcome of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckOutcome {
    Passed,
    /// The check failed while something that the component needs was unavailable.
    Blocked,
    /// The component responded with an error.
    Failed,
    /// The component did not respond.
    Silent,
}

/// The scheduler's state of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProcessActivity {
    /// Whether a signal has stopped the process.
    is_stopped: bool,
    /// Whether a thread runs, or waits for a CPU or a disk.
    is_busy: bool,
    cpu_time: Duration,
}

impl ProcessActivity {
    pub(super) fn read(pid: u32) -> Self {
        let stat =
            |directory: &Path| parse_stat(&std::fs::read_to_string(directory.join("stat")).ok()?);
        let process = Path::new("/proc").join(pid.to_string());
        let (state, cpu_time) = stat(&process).unwrap_or_default();
        let mut threads = std::fs::read_dir(process.join("task")).into_iter().flatten().flatten();
        let is_busy = threads.any(|thread| matches!(stat(&thread.path()), Some(('R' | 'D', _))));
        Self { is_stopped: state == 'T', is_busy, cpu_time }
    }
}

/// Returns the state and the CPU time in a `stat` file, which counts in hundredths of a second.
fn parse_stat(text: &str) -> Option<(char, Duration)> {
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let ticks: u64 = fields.skip(10).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Some((state, Duration::from_millis(ticks * 10)))
}

/// Adds up the time for which one process has failed its check.
#[derive(Default)]
pub(super) struct HangDetector {
    has_passed: bool,
    stopped: Duration,
    silent: Duration,
    failing: Duration,
    /// The CPU time at the first of the current failures.
    initial_cpu_time: Option<Duration>,
}

impl HangDetector {
    /// Records a check that ended `elapsed` after the last. Returns the reason if the process is hung.
    pub(super) fn observe(
        &mut self,
        outcome: CheckOutcome,
        activity: ProcessActivity,
        elapsed: Duration,
    ) -> Option<&'static str> {
        let step = elapsed.min(STEP_MAX);
        if activity.is_stopped {
            self.stopped += step;
            return (self.stopped >= STOPPED_LIMIT).then_some("a signal had stopped it");
        }
        self.stopped = Duration::ZERO;
        if matches!(outcome, CheckOutcome::Passed | CheckOutcome::Blocked) {
            // After an outage, a component gets as long to recover as it gets to start.
            *self = Self { has_passed: outcome == CheckOutcome::Passed, ..Self::default() };
            return None;
        }
        let idle = if activity.is_busy { Duration::ZERO } else { step };
        self.failing += idle;
        self.silent =
            if outcome == CheckOutcome::Silent { self.silent + idle } else { Duration::ZERO };
        if self.has_passed && self.silent >= SILENT_LIMIT {
            return Some("it did not respond for a minute");
        }
        let initial = *self.initial_cpu_time.get_or_insert(activity.cpu_time);
        (self.failing.max(activity.cpu_time.saturating_sub(initial)) >= FAILING_LIMIT)
            .then_some("it kept failing its health check")
    }
}

#[cfg(test)]
mod tests {
    use super::CheckOutcome::{Blocked, Failed, Passed, Silent};
    use super::*;

    #[test]
    fn only_a_hung_process_is_restarted() {
        // The state, the CPU milliseconds per second, and the seconds until a restart.
        for (first, then, state, cpu, expected) in [
            (Passed, Silent, 'T', 0, Some(10)),
            (Passed, Blocked, 'T', 0, Some(10)),
            (Passed, Silent, 'S', 0, Some(60)),
            (Passed, Failed, 'S', 0, Some(600)),
            (Silent, Silent, 'S', 0, Some(600)),
            (Passed, Silent, 'R', 1000, Some(601)),
            (Passed, Silent, 'R', 50, None),
            (Passed, Blocked, 'S', 1000, None),
            (Passed, Passed, 'R', 1000, None),
        ] {
            let mut detector = HangDetector::default();
            detector.observe(first, ProcessActivity::default(), Duration::ZERO);
            let restart = (1..3600).find(|second| {
                let activity = ProcessActivity {
                    is_stopped: state == 'T',
                    is_busy: state == 'R',
                    cpu_time: Duration::from_millis(*second * cpu),
                };
                detector.observe(then, activity, Duration::from_secs(1)).is_some()
            });
            assert_eq!(restart, expected, "{first:?} {then:?} {state} {cpu}");
        }
    }

    #[test]
    fn a_pause_of_the_whole_machine_does_not_count() {
        let mut detector = HangDetector { has_passed: true, ..HangDetector::default() };
        assert_eq!(detector.observe(Silent, ProcessActivity::default(), FAILING_LIMIT), None);
    }

    #[test]
    fn the_state_and_the_cpu_time_are_read() {
        let text = "7 (a) b) T 1 7 7 0 -1 4194560 9 8 7 6 120 30 5 5 20 0";
        assert_eq!(parse_stat(text), Some(('T', Duration::from_millis(1500))));
        assert!(ProcessActivity::read(std::process::id()).is_busy);
    }
}
