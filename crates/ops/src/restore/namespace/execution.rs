//! Carries out the plan of a namespace restore, and reports and journals each step.

use std::time::{Duration, Instant};

use k3sup_rs_backup::namespace::{Action, Plan, Step, apply, finish, missing_volume};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::Client;
use k3sup_rs_kube::discovery::Discovery;
use k3sup_rs_runner::waiter::Waiter;

use super::list_problems;
use crate::operation::Operation;
use crate::restore::RestoreEvent;
use crate::snapshot::stores::SnapshotStores;
use crate::step_journal::StepJournal;

const LOCK_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// The time that Kubernetes gets to bind the claims. Its controller retries every 15 seconds.
const BINDING_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Execution<'a> {
    operation: &'a Operation<'a>,
    stores: &'a mut SnapshotStores,
    journal: &'a mut StepJournal,
    /// The target namespace, under which the journal lists the steps.
    namespace: &'a str,
    locked_at: Instant,
    failures: Vec<String>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        operation: &'a Operation<'a>,
        stores: &'a mut SnapshotStores,
        journal: &'a mut StepJournal,
        namespace: &'a str,
    ) -> Self {
        Self {
            operation,
            stores,
            journal,
            namespace,
            locked_at: Instant::now(),
            failures: Vec::new(),
        }
    }

    /// Stops after a stage with a failure, because a workload must not start without its
    /// configuration or create an empty claim in place of its own.
    pub(super) async fn run(mut self, client: &Client, plan: &Plan) -> Result<(), Failure> {
        for stage in plan.steps.chunk_by(|one, other| one.stage == other.stage) {
            for step in stage {
                let event = match step.action {
                    Action::Create => "created",
                    Action::Overwrite => "overwritten",
                    Action::Rebind => "rebound",
                    Action::Finish => "finished",
                    Action::Keep => continue,
                };
                self.renew_lock().await?;
                match apply(client, step).await {
                    Ok(notes) if step.action == Action::Finish && notes.is_empty() => {}
                    Ok(notes) => self.record(step, event, &notes)?,
                    Err(reason) => self.record_failure(step, reason),
                }
            }
            self.check()?;
            self.wait_for_volumes(client, stage).await?;
            self.check()?;
        }
        let mut discovery = Discovery::new(client);
        for step in plan.finishing_order() {
            self.renew_lock().await?;
            match finish(client, &mut discovery, step).await {
                Ok(notes) if step.action != Action::Finish && notes.is_empty() => {}
                Ok(notes) => self.record(step, "finished", &notes)?,
                Err(reason) => self.record_failure(step, reason),
            }
            self.check()?;
        }
        Ok(())
    }

    /// Waits until the claims among `steps` have the volumes that the plan names.
    async fn wait_for_volumes(&mut self, client: &Client, steps: &[Step]) -> Result<(), Failure> {
        let mut waiter = Waiter::new(self.namespace, BINDING_TIMEOUT, POLL_INTERVAL);
        for step in steps {
            while let Some(missing) = missing_volume(client, step).await.transpose() {
                if !waiter
                    .retry(self.operation.context, &format!("{} is not bound", step.object))
                    .await?
                {
                    let reason = missing.map_or_else(
                        |error| error.message,
                        |volume| {
                            format!("it is not bound to {volume}; `kubectl describe` shows why")
                        },
                    );
                    self.record_failure(step, reason);
                    break;
                }
                self.renew_lock().await?;
            }
        }
        Ok(())
    }

    async fn renew_lock(&mut self) -> Result<(), Failure> {
        if self.locked_at.elapsed() > LOCK_RENEWAL_INTERVAL {
            self.stores.share_lock(self.operation).await?;
            self.locked_at = Instant::now();
        }
        Ok(())
    }

    fn record(&mut self, step: &Step, kind: &'static str, notes: &[String]) -> Result<(), Failure> {
        let object = &step.object;
        let notes = Some(notes.join("; ")).filter(|notes| !notes.is_empty());
        let message = match &notes {
            None => format!("{kind} {object}"),
            Some(notes) => format!("{kind} {object}: {notes}"),
        };
        self.journal.record_step(self.namespace, &format!("restore {object}"), Ok(notes));
        self.operation
            .context
            .observer()
            .restore_event(&RestoreEvent::Notice { kind, message: &message })
    }

    fn record_failure(&mut self, step: &Step, reason: String) {
        let object = &step.object;
        self.failures.push(format!("{object}: {reason}"));
        self.journal.record_failure(self.namespace, &format!("restore {object}"), reason);
    }

    fn check(&self) -> Result<(), Failure> {
        if self.failures.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the restore of {} is incomplete\n{}",
            self.namespace,
            list_problems(&self.failures)
        );
        Err(Failure::new(ExitCode::Error, message).hint(
            "fix the cause or add --exclude KIND/NAME, and run the command again: it continues",
        ))
    }
}
