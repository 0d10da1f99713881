//! The servers' record of the operations on a cluster and of what was applied. Performs no I/O.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::applied::AppliedRecord;
use super::spec::{OperationSpec, Resume};

/// The number of completed operations that are kept.
const OPERATIONS_MAX: usize = 100;

/// The last second of the year 9999, after which a time cannot be formatted.
const UNIX_S_MAX: u64 = 253_402_300_799;

/// The record, of which every server has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The number of writes. A server that was offline has a lower one.
    pub(super) serial: u64,
    /// The operations, oldest first.
    pub(super) operations: Vec<OperationRecord>,
    pub(super) applied: Option<AppliedRecord>,
}

/// One run of a command that changed a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    /// The run's unique ID.
    pub id: String,
    /// The name of the command's [`OperationSpec`].
    pub command: String,
    /// The command with the arguments that repeat it.
    pub command_line: String,
    /// The node, namespace or `--limit` to which the run was confined.
    pub scope: Option<String>,
    /// The user, machine and process.
    pub by: String,
    /// The start, in seconds since the Unix epoch.
    pub started_unix_s: u64,
    /// The end, or the start while there is none.
    pub ended_unix_s: u64,
    /// The exit code; `None` if the run is in progress or was killed.
    pub exit: Option<u8>,
    /// Whether the run may have left work that no later one has done.
    pub is_unfinished: bool,
    /// The Git commit of the inventory.
    pub commit: Option<String>,
    /// The lines of its plan.
    pub changes: Vec<String>,
    /// The hosts that an unfinished `restart` or `reboot --all` has completed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) finished_hosts: Vec<String>,
    /// The time that the slowest node of a rolling maintenance has taken, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) longest_turn_s: Option<u64>,
}

impl OperationRecord {
    /// Returns whether the success of this run has done what `earlier` left undone.
    fn completes(&self, earlier: &Self) -> bool {
        let resume = |record: &Self| OperationSpec::named(&record.command).map(|spec| spec.resume);
        let is_whole = self.scope.is_none();
        if self.command == earlier.command {
            return is_whole || self.scope == earlier.scope;
        }
        let is_complete_up = is_whole && self.command == OperationSpec::UP.command;
        let has_lost_its_node =
            self.command == OperationSpec::REMOVE.command && self.scope == earlier.scope;
        resume(self) == Some(Resume::Fence)
            || has_lost_its_node
            || (is_complete_up
                && !matches!(resume(earlier), Some(Resume::Repeat | Resume::Continue(_))))
    }
}

impl History {
    /// Adds `operation`, or replaces its earlier entry.
    pub(super) fn record(&mut self, operation: OperationRecord) {
        self.forget(&operation.id);
        for earlier in &mut self.operations {
            let is_repeated =
                operation.exit.is_some() && earlier.command_line == operation.command_line;
            earlier.is_unfinished &= !is_repeated;
        }
        self.operations.push(operation);
        if self.operations.len() > OPERATIONS_MAX {
            let oldest = self.operations.iter().position(|it| !it.is_unfinished);
            self.operations.remove(oldest.unwrap_or(0));
        }
    }

    /// Returns how many of the latest operations are unsuccessful runs of `command_line`.
    pub(super) fn attempts(&self, command_line: &str) -> usize {
        let is_attempt = |operation: &&OperationRecord| {
            operation.command_line == command_line && operation.exit != Some(0)
        };
        self.operations.iter().rev().take_while(is_attempt).count()
    }

    /// Returns whether no operation has succeeded, and one before the run `id` is unfinished.
    pub(super) fn has_only_failed(&self, id: &str) -> bool {
        self.operations.iter().all(|it| it.exit != Some(0))
            && self.operations.iter().any(|it| it.is_unfinished && it.id != id)
    }

    /// Removes the entry of a run that has changed nothing.
    pub(super) fn forget(&mut self, id: &str) {
        self.operations.retain(|operation| operation.id != id);
    }

    /// Marks the runs of `up` as completed, because another command has applied the whole inventory.
    pub(super) fn complete_up(&mut self) {
        for earlier in &mut self.operations {
            earlier.is_unfinished &= earlier.command != OperationSpec::UP.command;
        }
    }

    /// Marks the operations that the success of `operation` has completed.
    /// It has restarted or rebooted the hosts in `disrupted`.
    pub(super) fn complete_with(
        &mut self,
        operation: &OperationRecord,
        disrupted: &BTreeSet<String>,
    ) {
        for earlier in &mut self.operations {
            let has_same_hosts = earlier.command == operation.command
                && earlier
                    .scope
                    .as_ref()
                    .is_some_and(|it| it.split(',').all(|it| disrupted.contains(it)));
            earlier.is_unfinished &= !(has_same_hosts || operation.completes(earlier));
        }
    }
}

/// Formats a time from a record.
pub(super) fn format_time(unix_s: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_s.min(UNIX_S_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(line: &str) -> OperationRecord {
        let (command, scope) = line.split_once(':').map_or((line, None), |it| (it.0, Some(it.1)));
        OperationRecord {
            id: line.to_owned(),
            command: command.to_owned(),
            command_line: line.to_owned(),
            scope: scope.map(str::to_owned),
            ..OperationRecord::default()
        }
    }

    #[test]
    fn only_a_run_that_covers_an_unfinished_one_completes_it() {
        for (earlier, later, expected) in [
            ("upgrade", "upgrade", true),
            ("upgrade:agents", "upgrade", true),
            ("upgrade", "upgrade:agents", false),
            ("remove:a", "remove:b", false),
            ("restart:a", "remove:a", true),
            ("remove:a", "up", true),
            ("remove:a", "up:agents", false),
            ("reboot", "up", false),
            ("reboot", "restart", false),
            ("secrets-encrypt rotate-keys", "restore", true),
        ] {
            assert_eq!(
                operation(later).completes(&operation(earlier)),
                expected,
                "{earlier}, {later}"
            );
        }
    }

    #[test]
    fn an_unfinished_operation_outlasts_the_limit() {
        let mut history = History::default();
        history.record(OperationRecord { is_unfinished: true, ..operation("reboot") });
        for number in 0..2 * OPERATIONS_MAX {
            history.record(operation(&format!("up:{number}")));
        }
        assert_eq!(history.operations.len(), OPERATIONS_MAX);
        assert_eq!(history.operations[0].command, "reboot");
    }

    #[test]
    fn a_run_on_a_group_completes_that_on_one_of_its_hosts() {
        let mut history = History::default();
        for line in ["reboot:a1", "reboot:a1,s1", "restart:a1"] {
            history.record(OperationRecord { is_unfinished: true, ..operation(line) });
        }
        history.complete_with(&operation("reboot:agents"), &BTreeSet::from(["a1".to_owned()]));
        let unfinished: Vec<_> = history.operations.iter().map(|it| it.is_unfinished).collect();
        assert_eq!(unfinished, [false, true, true]);
    }
}
