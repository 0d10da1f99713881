//! The journal and the cluster lock of an operation that changes hosts without a playbook.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::protocol::{HostError, HostErrorKind, ReadResult};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_runner::event::{Event, EventSink, Status, TaskResult};
use k3sup_rs_runner::{Journal, JournalFooter, OperationLock};
use k3sup_rs_ssh::{RemoteError, Session};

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
        outcome: Result<Option<String>, String>,
    ) {
        let (status, message) = match outcome {
            Ok(message) => (Status::Changed, message),
            Err(message) => (Status::Failed, Some(message)),
        };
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

    /// Takes the operation lock on the host of `session`. `root` is empty on a real host; on a lab
    /// host (a host simulated on the control node) it is the directory that acts as `/`.
    ///
    /// # Errors
    /// Fails if another run holds the lock, or the host is unreachable.
    pub(crate) async fn lock(
        &mut self,
        name: &str,
        session: &mut dyn Session,
        root: &str,
    ) -> Result<(), Failure> {
        let unreachable_error =
            |error: RemoteError| Failure::new(ExitCode::Unreachable, format!("{name}: {error}"));
        let held =
            session.read(vec![OperationLock::read(root)]).await.map_err(unreachable_error)?.pop();
        let held = match &held {
            Some(Ok(ReadResult::File(Some(bytes)))) => Some(bytes.as_ref()),
            _ => None,
        };
        let acquire = OperationLock::take(root, &self.id, &self.purpose, held, self.break_lock);
        let refused = |error: HostError| match error.kind {
            HostErrorKind::Locked => {
                Failure::new(ExitCode::Locked, format!("{name}: {}", error.message)).hint(
                    "wait until that run finishes; if it is no longer running, pass \
                         --break-lock",
                )
            }
            _ => Failure::new(ExitCode::HostFailed, format!("{name}: {error}")),
        };
        let responses = session.change(vec![acquire]).await.map_err(unreachable_error)?;
        responses.into_iter().try_for_each(|response| response.map(drop).map_err(refused))
    }

    /// Releases the lock. On an unreachable host, the lock expires instead.
    pub(crate) async fn unlock(&self, session: &mut dyn Session, root: &str) {
        let _ = session.change(vec![OperationLock::release(root, &self.id)]).await;
    }
}
