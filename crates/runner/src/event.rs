//! The events that a run emits. Reports, journals and tests all consume this one stream.
//!
//! Events are plain values and contain no secrets, because their producer masks them first.
//! `--output json` serializes them unchanged, one per line.

use serde::{Deserialize, Serialize};

pub use k3sup_rs_cluster::change_plan::ChangePlan;

/// The message that replaces a result hidden by `no_log`.
pub const HIDDEN: &str = "the output is hidden: no_log is set";

/// An event in a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The run has started.
    Run {
        /// The run's unique ID.
        id: String,
        /// The playbook and its origin, for example `site.yml (built in)`.
        playbook: String,
        /// Whether the run is in check mode.
        check: bool,
    },
    /// A warning, for example from a safety check or because a file on disk overrides a built-in
    /// one.
    Warning {
        /// The warning text.
        message: String,
    },
    /// The state of the connection to a host has changed.
    Connect {
        /// The host.
        host: String,
        /// The current stage: `connecting`, `pushing the executor` or `connected`.
        stage: String,
    },
    /// Progress in uploading the executor or a large file to a host.
    Upload {
        /// The host.
        host: String,
        /// The number of bytes sent so far.
        done_bytes: u64,
        /// The total number of bytes.
        total_bytes: u64,
    },
    /// A play has started.
    Play {
        /// The play's name.
        name: String,
        /// The play's hosts.
        hosts: Vec<String>,
    },
    /// A task has started. The results for its hosts follow.
    Task {
        /// The task's name.
        name: String,
        /// Whether the task is a handler.
        handler: bool,
    },
    /// The result of a task on a host.
    Result(Box<TaskResult>),
    /// A task's `until` condition is not yet true.
    Retry {
        /// The host.
        host: String,
        /// The task.
        task: String,
        /// The number of attempts left.
        left: u32,
    },
    /// A finding from a safety check.
    Safety {
        /// The name of the rule.
        rule: String,
        /// A description of the risk and its cause.
        message: String,
        /// Whether the finding stops the run.
        refuses: bool,
    },
    /// The work that remains after an interruption or failure.
    Undone {
        /// The remaining steps in order, each naming a host and a task.
        steps: Vec<String>,
    },
    /// The final recap, with one entry per host.
    Recap {
        /// The hosts, in inventory order.
        hosts: Vec<HostRecap>,
        /// The duration of the run, in milliseconds.
        elapsed_ms: u64,
    },
}

/// The result of a task on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskResult {
    /// The host.
    pub host: String,
    /// The task's name.
    pub task: String,
    /// The label of the loop item.
    pub item: Option<String>,
    /// The task's status.
    pub status: Status,
    /// A one-line message for the user: the reason for a failure or skip, or the task's own
    /// message.
    pub message: Option<String>,
    /// A suggested fix for a failure.
    pub hint: Option<String>,
    /// The differences that caused a change.
    pub reasons: Vec<String>,
    /// A unified diff with secrets masked.
    pub diff: Option<String>,
    /// Whether the failure is ignored (`ignore_errors`).
    pub ignored: bool,
}

/// The status of a task on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The host was already in the desired state.
    #[default]
    Ok,
    /// The task made a change, or would have in check mode.
    Changed,
    /// The task's condition was false.
    Skipped,
    /// The task failed.
    Failed,
    /// The host cannot be reached.
    Unreachable,
    /// In check mode, the result depends on earlier changes that were not applied.
    Unknown,
}

/// A host's final task counts, computed as in Ansible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecap {
    /// The host.
    pub host: String,
    /// The number of successful tasks, with or without a change.
    pub ok: u32,
    /// The number of tasks that made a change.
    pub changed: u32,
    /// 1 if the host was unreachable, otherwise 0.
    pub unreachable: u32,
    /// The number of failed tasks.
    pub failed: u32,
    /// The number of skipped tasks.
    pub skipped: u32,
    /// The number of failures handled by a `rescue`.
    pub rescued: u32,
    /// The number of ignored failures.
    pub ignored: u32,
    /// The number of round trips to the host, excluding the connection's handshakes.
    pub round_trips: u64,
}

/// A consumer of events.
pub trait EventSink: Send {
    /// Handles one event. Must not block for long.
    fn event(&mut self, event: &Event);

    /// Reports the tags of the task that the preceding [`Event::Task`] announced. They identify a
    /// task independently of its display name, and are not part of the serialized events.
    fn task_tags(&mut self, _tags: &[String]) {}

    /// Reports the fields of the [`Event::Result`] that follows, with secrets masked, for a
    /// user-defined playbook. With `is_message` they are what the task shows, as for `debug`;
    /// otherwise verbose output was requested. They are not part of the serialized events.
    fn result_fields(&mut self, _fields: &serde_json::Value, _is_message: bool) {}

    /// Reports why the current task is still waiting for `host`. This is not part of the serialized
    /// events.
    fn waiting(&mut self, _host: &str, _reason: &str) {}

    /// Reports what a command is about to change, before its first play.
    fn plan(&mut self, _plan: &ChangePlan) {}

    /// Announces that the run was refused or interrupted, so the recap that follows is incomplete.
    fn aborted(&mut self) {}

    /// Prompts the user, showing the typed input if `echo` is set. Returns `None` if there is no
    /// user to prompt.
    fn ask(&mut self, question: &str, echo: bool) -> Option<String> {
        let _ = (question, echo);
        None
    }
}

/// Collects events, for tests and journals.
impl EventSink for Vec<Event> {
    fn event(&mut self, event: &Event) {
        self.push(event.clone());
    }
}
