//! The interface between an operation and the program that runs it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::BoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::Vault;
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::reach::LoginOptions;

use crate::playbook_run::PlaybookStart;
use crate::restore::RestoreEvent;
use crate::snapshot::SnapshotEvent;

/// Receives the progress of an operation and answers its questions.
///
/// Every method has a default that suits an unattended program: it shows nothing, supplies no
/// password and declines every question.
pub trait Observer: Send + Sync {
    /// Reports human-readable progress. An error stops the operation.
    fn progress(&self, _message: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// Reports a warning or a diagnostic note. The message is complete, including any prefix.
    fn warning(&self, _message: &str) {}

    /// Returns the sink for the events of a playbook that is about to run.
    fn playbook_started(&self, _start: &PlaybookStart<'_>) -> Box<dyn EventSink> {
        Box::new(Discard)
    }

    /// Reports the progress of a restore, rollback or recovery. An error stops the operation.
    fn restore_event(&self, _event: &RestoreEvent<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// Reports the progress of a snapshot operation. An error stops the operation.
    fn snapshot_event(&self, _event: &SnapshotEvent<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the passphrase of a snapshot bundle, which is about to be created if `is_new`.
    fn bundle_passphrase(&self, _is_new: bool) -> Result<Secret, Failure> {
        Err(Failure::new(ExitCode::BadInput, "the bundle needs a passphrase or a key"))
    }

    /// Returns a future that runs alongside a playbook and sets `interrupted` to stop it after the
    /// current step. The future is dropped when the playbook ends.
    fn watch_interrupts(&self, _interrupted: Arc<AtomicBool>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Asks for confirmation of a destructive step; an error declines it. Not called when
    /// [`RunOptions::assume_yes`](crate::RunOptions::assume_yes) is set.
    fn confirm(&self, question: &str) -> Result<(), Failure> {
        Err(Failure::new(ExitCode::Declined, format!("not confirmed: {question}")))
    }

    /// Returns passwords and defaults for logging in to hosts. Called at most once per context.
    fn login(&self) -> Result<LoginOptions, Failure> {
        Ok(LoginOptions::default())
    }

    /// Returns the passwords for values encrypted with `ansible-vault`.
    fn vault(&self) -> Result<Vault, Failure> {
        Ok(Vault::default())
    }

    /// Reports progress that the user must act on, even if other progress is not shown.
    fn notice(&self, message: &str) -> Result<(), Failure> {
        self.progress(message)
    }

    /// Reports what was observed on the cluster at the end of a successful operation, in one line.
    fn goal_reached(&self, _message: &str) {}
}

/// An [`Observer`] that shows nothing and declines every question.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silent;

impl Observer for Silent {}

/// Drops playbook events.
pub(crate) struct Discard;

impl EventSink for Discard {
    fn event(&mut self, _event: &Event) {}
}
