//! Collects the tasks that would change something from the events of a check, which have no secrets.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::event::{Event, EventSink, Status, TaskResult};

#[derive(Default)]
pub(super) struct Steps {
    /// The names of the tasks that have a change, in the order of the run.
    tasks: Vec<String>,
    /// The hosts, by the index of a task and the lines that describe its change.
    changes: BTreeMap<(usize, Vec<String>), BTreeSet<String>>,
    pub(super) warnings: Vec<String>,
    failures: Vec<String>,
}

impl Steps {
    /// Returns the changes as the lines of a diff. A change that several hosts get is shown once.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((task, details), hosts) in &self.changes {
            let hosts = Vec::from_iter(hosts.iter().map(String::as_str)).join(", ");
            let task = self.tasks.get(*task).map_or("", String::as_str);
            lines.extend((!lines.is_empty()).then(String::new));
            lines.push(format!("# {task}: {hosts}"));
            lines.extend_from_slice(details);
        }
        lines
    }

    /// Adds the errors of the tasks to the `failure` of a check that nobody has seen.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        failure.message = [self.failures.as_slice(), &[failure.message]].concat().join("\n");
        failure
    }

    fn add(&mut self, result: &TaskResult) {
        let TaskResult { host, task, reasons, diff, .. } = result;
        let index = self.tasks.iter().position(|it| it == task).unwrap_or_else(|| {
            self.tasks.push(task.clone());
            self.tasks.len() - 1
        });
        let reasons = reasons.iter().flat_map(|it| it.lines()).map(|line| format!("#   {line}"));
        let details = reasons.chain(diff.iter().flat_map(|it| it.lines()).map(str::to_owned));
        self.changes.entry((index, details.collect())).or_default().insert(host.clone());
    }
}

impl EventSink for Steps {
    fn event(&mut self, event: &Event) {
        match event {
            Event::Warning { message } => self.warnings.push(message.clone()),
            Event::Result(result) => match result.status {
                Status::Changed => self.add(result),
                Status::Failed | Status::Unreachable if !result.ignored => {
                    let message = result.message.as_deref().unwrap_or_default();
                    self.failures.push(format!("{}: {}: {message}", result.host, result.task));
                }
                _ => {}
            },
            _ => {}
        }
    }
}
