//! Carries out the plan of a namespace restore, and reports and journals each step.

use std::time::{Duration, Instant};

use k3sup_rs_backup::namespace::{Action, Plan, Step, apply, finish};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::Client;
use k3sup_rs_kube::discovery::Discovery;

use super::list_problems;
use crate::context::Context;
use crate::operation::ActiveOperation;
use crate::restore::RestoreEvent;
use crate::snapshot::stores::SnapshotStores;

const LOCK_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Execution<'a> {
    context: &'a Context,
    stores: &'a mut SnapshotStores,
    operation: &'a mut ActiveOperation,
    /// The target namespace, under which the journal lists the steps.
    namespace: &'a str,
    locked_at: Instant,
    failures: Vec<String>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        context: &'a Context,
        stores: &'a mut SnapshotStores,
        operation: &'a mut ActiveOperation,
        namespace: &'a str,
    ) -> Self {
        Self {
            context,
            stores,
            operation,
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
                    Action::Finish | Action::Keep => continue,
                };
                self.renew_lock().await?;
                self.record(step, event, apply(client, step).await)?;
            }
            self.check()?;
        }
        let mut discovery = Discovery::new(client);
        // The Namespace is the first step, and is marked as finished last.
        for step in plan.steps.iter().rev() {
            self.renew_lock().await?;
            let result = finish(client, &mut discovery, step).await;
            if step.action == Action::Finish || result != Ok(Vec::new()) {
                self.record(step, "finished", result)?;
            }
            self.check()?;
        }
        Ok(())
    }

    async fn renew_lock(&mut self) -> Result<(), Failure> {
        if self.locked_at.elapsed() > LOCK_RENEWAL_INTERVAL {
            self.stores.lock(self.operation).await?;
            self.locked_at = Instant::now();
        }
        Ok(())
    }

    fn record(
        &mut self,
        step: &Step,
        kind: &'static str,
        result: Result<Vec<String>, String>,
    ) -> Result<(), Failure> {
        let object = &step.object;
        let outcome = result.map(|notes| Some(notes.join("; ")).filter(|notes| !notes.is_empty()));
        self.operation.record_step(self.namespace, &format!("restore {object}"), outcome.clone());
        let message = match outcome {
            Ok(None) => format!("{kind} {object}"),
            Ok(Some(notes)) => format!("{kind} {object}: {notes}"),
            Err(reason) => {
                self.failures.push(format!("{object}: {reason}"));
                return Ok(());
            }
        };
        self.context.observer().restore_event(&RestoreEvent::Notice { kind, message: &message })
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
