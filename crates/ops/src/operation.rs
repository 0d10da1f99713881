//! The journal and the cluster lock of an operation that changes hosts without a playbook.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::event::{Event, EventSink as _, Status, TaskResult};
use k3sup_rs_runner::{Journal, JournalFooter};

use crate::client::{ClientResult, HostClient};
use crate::context::Context;
use crate::journal;

/// An operation in progress, which owns a journal and can lock servers.
pub(crate) struct ActiveOperation {
    id: String,
    purpose: String,
    break_lock: bool,
    journal: Journal,
}

impl ActiveOperation {
    /// Starts the journal of a command, such as `snapshot save`.
    pub(crate) fn start(
        context: &Context,
        command: &str,
        inventory: &Inventory,
    ) -> Result<Self, Failure> {
        let (id, _) = journal::new_run_id();
        let mut journal = journal::start(&id, command.to_owned(), &context.options, inventory)?;
        journal.event(&Event::Run { id: id.clone(), playbook: command.to_owned(), check: false });
        Ok(Self {
            id,
            purpose: command.to_owned(),
            break_lock: context.options.break_lock,
            journal,
        })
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
        let footer = match &outcome {
            Ok(_) => JournalFooter::default(),
            Err(failure) => {
                JournalFooter { exit: failure.code as u8, message: Some(failure.message.clone()) }
            }
        };
        self.journal.end(&footer);
        outcome
    }

    /// Takes the operation lock on the host of `client`. `root` is empty on a real host; on a lab
    /// host (a host simulated on the control node) it is the directory that acts as `/`.
    ///
    /// # Errors
    /// Fails if another run holds the lock, or the host is unreachable.
    pub(crate) async fn lock(&self, client: &mut HostClient<'_>, root: &str) -> ClientResult<()> {
        client.lock(root, &self.id, &self.purpose, self.break_lock).await
    }

    /// Releases the lock. On an unreachable host, the lock expires instead.
    pub(crate) async fn unlock(&self, client: &mut HostClient<'_>, root: &str) {
        client.unlock(root, &self.id).await;
    }
}
