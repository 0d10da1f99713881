//! Runs the tasks of one step of the driver. Their failure is a value, and does not fail the host.

use k3sup_rs_ansible::playbook::program::{PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_ansible::playbook::{SourceFile, parse};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use serde_json::{Value as Json, json};

use super::steps;
use crate::Run;
use crate::distribution::BUILT_INS;
use k3sup_rs_runner::Library;
use k3sup_rs_runner::execution::play::PlayState;

/// The task at which a host has failed.
#[derive(Debug)]
pub(super) struct StepFailure {
    /// The index of the host.
    pub(super) host: usize,
    pub(super) task: String,
    pub(super) message: String,
}

/// The place in a play at which the driver runs its tasks.
pub(super) struct Stage<'a, 'c, 'p> {
    pub(super) run: &'a mut Run<'c>,
    pub(super) play_state: &'a mut PlayState<'p>,
    /// The task that has declared the disruption.
    pub(super) caller: &'a TaskStep,
    pub(super) is_handler: bool,
}

impl Stage<'_, '_, '_> {
    /// Runs a list of `tasks` on `hosts`. Files that they import may be overridden.
    pub(super) async fn run_tasks(
        &mut self,
        tasks: Json,
        hosts: &[usize],
    ) -> Result<Vec<StepFailure>, Failure> {
        if hosts.is_empty() {
            return Ok(Vec::new());
        }
        let program = self.compile(&tasks, &self.run.context.library)?;
        self.execute(program, hosts).await
    }

    /// Runs the task file `name` with `vars`. After an override, the built-in file runs too, and does
    /// what the override has left undone. Only the hooks are not idempotent, and are left out then.
    pub(super) async fn run_file(
        &mut self,
        name: &str,
        mut vars: Json,
        hosts: &[usize],
    ) -> Result<Vec<StepFailure>, Failure> {
        let mut failures = self.run_tasks(steps::import(name, &vars), hosts).await?;
        if !hosts.is_empty() && self.run.context.library.is_overridden(name) {
            let mut hosts = hosts.to_vec();
            hosts.retain(|host| failures.iter().all(|failure| failure.host != *host));
            if let Some(vars) = vars.as_object_mut() {
                vars.insert("hooks".to_owned(), Json::Null);
            }
            let program =
                self.compile(&steps::import(name, &vars), &Library::built_in(&BUILT_INS))?;
            failures.extend(self.execute(program, &hosts).await?);
        }
        Ok(failures)
    }

    fn compile(&self, tasks: &Json, library: &Library) -> Result<PlayProgram, Failure> {
        let text = json!([{ "hosts": "all", "tasks": tasks }]).to_string();
        let file = SourceFile { name: "node_disruption".to_owned(), text, ..SourceFile::default() };
        let playbook = parse(&file, library)
            .map_err(|errors| Failure::new(ExitCode::Error, report(&errors)))?;
        let Some(mut play) = playbook.plays.into_iter().next() else {
            return Ok(PlayProgram::default());
        };
        play.inherited.clone_from(&self.play_state.play.inherited);
        play.inherited.tags.clone_from(&self.caller.inherited.tags);
        // The other nodes of a batch must finish, whatever happens to one.
        play.inherited.any_errors_fatal = None;
        let mut program = PlayProgram::from_play(&play);
        program.steps.retain(|step| matches!(step, ProgramStep::Task(_)));
        Ok(program)
    }

    async fn execute(
        &mut self,
        mut program: PlayProgram,
        hosts: &[usize],
    ) -> Result<Vec<StepFailure>, Failure> {
        let mut suspended = Vec::new();
        for &index in hosts {
            let Some(host) = self.run.hosts.get_mut(index) else { continue };
            suspended.push((index, std::mem::take(&mut host.flow), host.recap.failed));
        }
        // A host that fails here stays in the play's lists of hosts.
        let batch = std::mem::take(&mut self.play_state.batch);
        self.run.policy.transactions.is_driving = true;
        let result =
            self.run.run_steps(self.play_state, &mut program, hosts, self.is_handler).await;
        self.run.policy.transactions.is_driving = false;
        self.play_state.batch = batch;
        let mut failures = Vec::new();
        for (index, flow, failed_count) in suspended {
            let Some(host) = self.run.hosts.get_mut(index) else { continue };
            if host.is_out || host.flow.is_dead() {
                let (task, message) = host.last_failure.take().unwrap_or_default();
                failures.push(StepFailure { host: index, task, message });
            }
            if host.is_out {
                continue;
            }
            // The playbook's task reports the outcome, as a `rescue` section would.
            if result.is_ok() {
                host.recap.rescued += host.recap.failed.saturating_sub(failed_count);
                host.recap.failed = failed_count;
            }
            (host.flow, host.failed_current_step) = (flow, false);
        }
        result.map(|()| failures)
    }
}
