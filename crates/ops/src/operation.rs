//! Runs a command that changes a cluster inside its envelope (see [`k3sup_rs_safeguards::envelope`]).

use std::sync::Arc;

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::Facts;
use k3sup_rs_runner::event::{ChangePlan, Event, EventSink};
use k3sup_rs_safeguards::envelope::{
    ClusterRecords, Envelope, Supervisor, read_records, supervise,
};
pub(crate) use k3sup_rs_safeguards::envelope::{Expectation, OperationSpec};

use crate::client::{ClientResult, HostClient};
use crate::context::Context;
use crate::journal;
use crate::playbook_run::Purpose;
use crate::preflight::{WarningSink, read_only_job};
use crate::snapshot::safety::SnapshotBeforeChange;
use crate::step_journal::StepJournal;

/// Returns the envelope for one run of the command `spec`.
pub(crate) fn envelope(
    context: &Context,
    spec: &'static OperationSpec,
    inventory: &Inventory,
) -> Envelope {
    let mut envelope = Envelope::new(spec, journal::new_run_id().0, inventory.clone());
    envelope.accepted_risks.clone_from(&context.options.accepted_risks);
    envelope.keeps_changes = context.options.keep_changes;
    envelope.deadline = context.options.deadline;
    envelope.assume_yes = context.options.assume_yes;
    envelope.from_cluster.clone_from(&context.options.from_cluster);
    envelope
}

/// Passes on what the `envelope` of a successful command has observed.
pub(crate) fn report_goal(context: &Context, envelope: &Envelope) {
    if let Some(line) = envelope.conclusion() {
        context.observer().goal_reached(&line);
    }
}

/// Reads what the servers of `inventory` record about their cluster.
pub(crate) async fn records(
    context: &Context,
    inventory: &Inventory,
) -> Result<ClusterRecords, Failure> {
    read_records(read_only_job(inventory, None, &context.connector(inventory)?)).await
}

/// A request to run a command that changes a cluster.
#[must_use]
pub(crate) struct OperationRequest<'a> {
    context: &'a Context,
    envelope: Envelope,
}

impl<'a> OperationRequest<'a> {
    pub(crate) fn new(
        context: &'a Context,
        spec: &'static OperationSpec,
        inventory: &Inventory,
    ) -> Self {
        Self { context, envelope: envelope(context, spec, inventory) }
    }

    /// Names the node or namespace that the command is about, which is also its first argument.
    pub(crate) fn about(self, subject: &str) -> Self {
        self.about_each(&[subject])
    }

    /// Like [`Self::about`], for several nodes.
    pub(crate) fn about_each(mut self, subjects: &[&str]) -> Self {
        self.envelope.subject = Some(subjects.join(","));
        self.with_arguments(subjects.iter().copied())
    }

    /// Adds arguments that another operator needs to finish the command. They must hold no secret.
    pub(crate) fn with_arguments<'w>(mut self, words: impl IntoIterator<Item = &'w str>) -> Self {
        for word in words {
            self.envelope.command_line.extend([" ", &shell_words::quote(word)]);
        }
        self
    }

    /// Identifies the hosts, and runs `command`, which plans, calls [`Operation::begin`] and executes.
    /// Inside another operation, `command` becomes a step of that.
    pub(crate) async fn run<T>(
        self,
        command: impl AsyncFnOnce(&Operation<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if let Some(envelope) = &self.context.envelope {
            return Box::pin(command(&Operation {
                context: self.context,
                envelope,
                supervisor: None,
            }))
            .await;
        }
        let (envelope, mut context) = (Arc::new(self.envelope), self.context.clone());
        context.envelope = Some(Arc::clone(&envelope));
        context.journal = Arc::default();
        let (context, envelope) = (&context, &*envelope);
        let (options, connector) = (&context.options, context.connector(&envelope.inventory)?);
        let mut job = read_only_job(&envelope.inventory, options.limit.as_deref(), &connector);
        job.library = context.library(Purpose::Tend);
        (job.options.check, job.options.break_lock) = (options.check, options.break_lock);
        (job.options.forks, job.options.past_fence) = (options.forks, options.past_fence);
        job.options.tags.clone_from(&options.tags);
        job.options.skip_tags.clone_from(&options.skip_tags);
        let snapshot = SnapshotBeforeChange { context, envelope };
        let command = async |supervisor: &dyn Supervisor| {
            command(&Operation { context, envelope, supervisor: Some(supervisor) }).await
        };
        let sink = &mut SupervisorSink(context);
        let result = Box::pin(supervise(job, envelope, &snapshot, sink, command)).await;
        journal::end(context, result.as_ref().err());
        let output = result?;
        report_goal(context, envelope);
        Ok(output)
    }
}

/// A command whose hosts have been identified.
pub(crate) struct Operation<'a> {
    /// The context in which playbooks share the command's lock.
    pub(crate) context: &'a Context,
    pub(crate) envelope: &'a Envelope,
    supervisor: Option<&'a dyn Supervisor>,
}

impl Operation<'_> {
    /// Completes the command's goal. A step of another command leaves that one's alone.
    pub(crate) fn expect(&self, expectation: Expectation) {
        if self.supervisor.is_some() {
            self.envelope.expect(expectation);
        }
    }

    /// Fails if a node that the command restarts would not start again.
    pub(crate) fn check_restarts(&self) -> Result<(), Failure> {
        self.supervisor.map_or(Ok(()), Supervisor::check_restarts)
    }

    /// Calls [`Self::check_restarts`], and asks `question` if the command's policy says so. Then takes
    /// the lock, saves the snapshot and records the start, except in check mode.
    pub(crate) async fn begin(&self, question: &str) -> Result<(), Failure> {
        self.check_restarts()?;
        self.begin_unchecked(question).await
    }

    /// Like [`Self::begin`], for a run that damaged files must not stop.
    pub(crate) async fn begin_unchecked(&self, question: &str) -> Result<(), Failure> {
        let Some(supervisor) = self.supervisor else { return Ok(()) };
        if self.envelope.spec.asks() && !self.context.options.check {
            self.context.confirm(question)?;
        }
        let Err(failure) = supervisor.begin().await else { return Ok(()) };
        // No step has started a journal, and `runs ls` should still list the attempt.
        let Envelope { command_line, inventory, .. } = self.envelope;
        StepJournal::start(self.context, command_line, inventory)?.end(Err(failure))
    }

    /// Identifies the hosts of another `inventory` that the command is going to use.
    pub(crate) async fn identify(&self, inventory: &Inventory) -> Result<(), Failure> {
        let Some(supervisor) = self.supervisor else { return Ok(()) };
        supervisor
            .identify(read_only_job(inventory, None, &self.context.connector(inventory)?))
            .await
    }

    /// Makes the session of `client` hold the lock too, so that its changes fail if the lock is
    /// broken. `facts` are those of its host.
    pub(crate) async fn share_lock(
        &self,
        client: &mut HostClient<'_>,
        facts: &Facts,
    ) -> ClientResult<()> {
        let root = facts.lab_root.as_deref().unwrap_or_default();
        let Envelope { id, spec, .. } = self.envelope;
        let steal = self.context.options.break_lock && !self.envelope.holds_lock(client.host());
        client.lock(root, id, spec.command, steal).await?;
        self.envelope.adopt_lock(client.host(), root);
        Ok(())
    }
}

/// Passes on what concerns the cluster. The command reports the hosts that it cannot reach itself.
struct SupervisorSink<'a>(&'a Context);

impl EventSink for SupervisorSink<'_> {
    fn event(&mut self, event: &Event) {
        WarningSink(self.0).event(event);
    }

    fn plan(&mut self, plan: &ChangePlan) {
        let lines = plan.lines().join("\n  ");
        self.0.warning(&format!("note: the inventory has changed since the last `up`:\n  {lines}"));
    }

    fn ask(&mut self, question: &str, echo: bool) -> Option<String> {
        self.0.ask(question, echo)
    }
}
