//! The journal of a command that changes hosts without a playbook.

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::Journal;
use k3sup_rs_runner::event::{Event, EventSink as _, Status, TaskResult};

use crate::context::Context;
use crate::journal;

/// Records the steps of a command as the tasks of a run.
pub(crate) struct StepJournal {
    journal: Journal,
}

impl StepJournal {
    /// Starts the journal of a command, such as `snapshot save`.
    pub(crate) fn start(
        context: &Context,
        command: &str,
        inventory: &Inventory,
    ) -> Result<Self, Failure> {
        let (id, _) = journal::new_run_id();
        let mut journal = journal::start(&id, command.to_owned(), context, inventory)?;
        journal.event(&Event::Run { id, playbook: command.to_owned(), check: false });
        Ok(Self { journal })
    }

    /// Records the result of a step on `host` in the journal.
    pub(crate) fn record_step(
        &mut self,
        host: &str,
        step: &str,
        outcome: Result<Option<String>, &Failure>,
    ) {
        match outcome {
            Ok(message) => self.record(host, step, Status::Changed, message),
            Err(failure) => self.record_failure(host, step, failure.message.clone()),
        }
    }

    /// Records a failed step on `host` in the journal.
    pub(crate) fn record_failure(&mut self, host: &str, step: &str, reason: String) {
        self.record(host, step, Status::Failed, Some(reason));
    }

    fn record(&mut self, host: &str, step: &str, status: Status, message: Option<String>) {
        self.journal.event(&Event::Task { name: step.to_owned(), handler: false });
        let (host, task) = (host.to_owned(), step.to_owned());
        let result = TaskResult { host, task, status, message, ..TaskResult::default() };
        self.journal.event(&Event::Result(Box::new(result)));
    }

    /// Records the outcome in the journal, and returns it unchanged.
    pub(crate) fn end<T>(&mut self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        self.journal.end(&journal::footer(outcome.as_ref().err()));
        outcome
    }
}
