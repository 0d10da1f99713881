//! Derives the start and the end of each injected failure from the events of a run.
//!
//! The tasks of `playbooks/verify*.yml` that matter carry a `verify_*` tag.

use k3sup_rs_cluster::drill::{DrillFailureKind, InjectedFailure, NEVER_MS};
use k3sup_rs_runner::event::{Event, EventSink, Status};

use super::clients::DrillState;

/// The role of a task in a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The task injects the failure.
    Inject(DrillFailureKind),
    /// The task starts the stopped service again.
    Start,
    /// The task waits until the host serves again.
    Recovered,
}

impl Phase {
    fn from_tag(tag: &str) -> Option<Self> {
        Some(match tag {
            "verify_stop" => Self::Inject(DrillFailureKind::Stopped),
            "verify_stop_quorum" => Self::Inject(DrillFailureKind::QuorumLost),
            "verify_kill" => Self::Inject(DrillFailureKind::Killed),
            "verify_stop_loadbalancer" => Self::Inject(DrillFailureKind::LoadBalancer),
            "verify_start" => Self::Start,
            "verify_recovered" => Self::Recovered,
            _ => return None,
        })
    }
}

/// The failures of a drill so far. Times are milliseconds since its start.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    failures: Vec<InjectedFailure>,
    task_started_ms: u64,
    phase: Option<Phase>,
}

impl Timeline {
    /// Records an event that happened at `at_ms`.
    fn event(&mut self, at_ms: u64, event: &Event) {
        match event {
            Event::Task { .. } => (self.task_started_ms, self.phase) = (at_ms, None),
            Event::Result(result) if matches!(result.status, Status::Ok | Status::Changed) => {
                self.task_succeeded(at_ms, &result.host);
            }
            _ => {}
        }
    }

    /// Records the tags of the task that has just started.
    fn task_tags(&mut self, tags: &[String]) {
        self.phase = tags.iter().find_map(|tag| Phase::from_tag(tag));
        if self.phase == Some(Phase::Start) {
            self.recovery_started(self.task_started_ms);
        }
    }

    /// Records that the stopped services are started from `at_ms` on. This sets the last failure's
    /// `mending_ms`, the start of its recovery, which is `NEVER_MS` until then.
    pub(super) fn recovery_started(&mut self, at_ms: u64) {
        if let Some(last) = self.failures.last_mut().filter(|last| last.mending_ms == NEVER_MS) {
            last.mending_ms = at_ms;
        }
    }

    /// Returns the failures in the order in which they were injected.
    pub(super) fn failures(&self) -> &[InjectedFailure] {
        &self.failures
    }

    fn task_succeeded(&mut self, at_ms: u64, host: &str) {
        match (self.phase, self.failures.last_mut()) {
            (Some(Phase::Recovered), Some(last)) => last.to_ms = at_ms,
            (Some(Phase::Inject(DrillFailureKind::QuorumLost)), Some(last))
                if last.kind == DrillFailureKind::QuorumLost =>
            {
                last.hosts.push(host.to_owned());
                last.complete_ms = at_ms;
            }
            (Some(Phase::Inject(kind)), _) => self.failures.push(InjectedFailure {
                kind,
                hosts: vec![host.to_owned()],
                from_ms: self.task_started_ms,
                complete_ms: at_ms,
                mending_ms: NEVER_MS,
                to_ms: NEVER_MS,
            }),
            _ => {}
        }
    }
}

/// Feeds a [`Timeline`] with the events of a playbook as they happen.
pub(super) struct Recorder {
    pub(super) timeline: Timeline,
    pub(super) state: DrillState,
}

impl EventSink for Recorder {
    fn event(&mut self, event: &Event) {
        self.timeline.event(self.state.elapsed_ms(), event);
    }

    fn task_tags(&mut self, tags: &[String]) {
        self.timeline.task_tags(tags);
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_runner::event::TaskResult;

    use super::*;

    /// A task: its tag, start time, and the end time on each host.
    type Task = (&'static str, u64, &'static [(u64, &'static str)]);

    const TASKS: [Task; 7] = [
        ("verify_kill", 10, &[(12, "server1")]),
        ("verify_start", 13, &[(14, "server1")]),
        ("verify_recovered", 15, &[(20, "server1")]),
        ("verify_stop_quorum", 30, &[(31, "server1"), (35, "server2")]),
        ("verify_start", 50, &[]),
        ("verify_recovered", 55, &[(60, "server1"), (61, "server3")]),
        ("verify_stop", 70, &[(71, "server1")]),
    ];

    #[test]
    fn tags_identify_failures_whatever_the_tasks_are_named() {
        let mut timeline = Timeline::default();
        for (tag, started_ms, results) in TASKS {
            timeline.event(started_ms, &Event::Task { name: "Any".to_owned(), handler: false });
            timeline.task_tags(&[tag.to_owned()]);
            for (at_ms, host) in results {
                let result = TaskResult { host: (*host).to_owned(), ..TaskResult::default() };
                timeline.event(*at_ms, &Event::Result(Box::new(result)));
            }
        }
        let found = timeline.failures();
        let times = |failure: &InjectedFailure| {
            (failure.from_ms, failure.complete_ms, failure.mending_ms, failure.to_ms)
        };
        assert_eq!(
            found.iter().map(times).collect::<Vec<_>>(),
            [(10, 12, 13, 20), (30, 35, 50, 61), (70, 71, NEVER_MS, NEVER_MS)]
        );
        let kinds: Vec<DrillFailureKind> = found.iter().map(|failure| failure.kind).collect();
        assert_eq!(
            kinds,
            [DrillFailureKind::Killed, DrillFailureKind::QuorumLost, DrillFailureKind::Stopped]
        );
        assert_eq!(found[1].hosts, ["server1", "server2"]);
    }
}
