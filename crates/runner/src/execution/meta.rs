//! Implements `meta` tasks, which control the run itself.

use k3sup_rs_ansible::plan;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::{HostFlow, PlayProgram, TaskStep};
use k3sup_rs_core::error::{ExitCode, Failure};
use serde_json::Value as Json;

use super::job::ItemOutcome;
use super::play::PlayState;
use super::task_result::fail_unknown_in_real_run;
use crate::event::Status;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;

/// The actions that affect all hosts. The conditions of the first host decide whether they run.
const ACTIONS_FOR_ALL_HOSTS: [&str; 5] =
    ["clear_facts", "clear_host_errors", "end_batch", "end_play", "refresh_inventory"];

fn action(step: &TaskStep) -> &str {
    step.task.args.get("action").and_then(Json::as_str).unwrap_or_default().trim()
}

/// Returns whether `step` is a `meta` task that affects all hosts.
pub(super) fn affects_all_hosts(step: &TaskStep) -> bool {
    step.task.module.name == "meta" && ACTIONS_FOR_ALL_HOSTS.contains(&action(step))
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Performs the action of `step` if its conditions hold. `wave` holds the indices of the hosts
    /// that run in lockstep.
    pub(crate) async fn run_meta_task(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        step: &TaskStep,
        wave: &[usize],
        is_handler: bool,
    ) -> Result<(), Failure> {
        let action = action(step);
        let reaching = self.hosts_reaching(wave, step);
        let count = if affects_all_hosts(step) { 1 } else { reaching.len() };
        let deciding = reaching.get(..count).unwrap_or_default();
        let selected = self.hosts_meeting_conditions(play_state, program, step, deciding);
        if selected.is_empty() {
            return Ok(());
        }
        match action {
            "flush_handlers" if is_handler => {
                let message =
                    format!("{}: flush_handlers cannot be used as a handler", step.task.mark);
                return Err(Failure::new(ExitCode::BadInput, message));
            }
            "flush_handlers" => {
                let flush = step.flush_scope();
                self.flush_handlers(play_state, program, &flush, &selected, wave).await?;
            }
            "end_play" | "end_batch" => {
                play_state.has_ended |= action == "end_play";
                self.update_hosts(&play_state.batch, |host| host.ended_play = true);
            }
            "end_host" => {
                self.update_hosts(&selected, |host| host.ended_play = true);
                self.update_remaining_hosts(play_state);
            }
            "end_role" => self.update_hosts(&selected, |host| host.flow.end_role(step)),
            "clear_facts" => self.update_hosts(&play_state.batch, HostRun::clear_facts),
            "clear_host_errors" => {
                self.update_hosts(&reaching, |host| {
                    host.flow.recover(step);
                    host.stopped = false;
                });
                self.update_hosts(&play_state.batch, HostRun::clear_errors);
                self.update_hosts(&play_state.failed_earlier, HostRun::clear_errors);
            }
            "reset_connection" => self.update_hosts(&selected, HostRun::log_out),
            "refresh_inventory" => self.refresh_inventory()?,
            "noop" => {}
            // The module validates the argument and lists the supported actions.
            _ => self.run_task(play_state, program, step, wave, is_handler).await?,
        }
        Ok(())
    }

    /// Returns those of `host_indices` for which the conditions of `step` hold. A condition that
    /// cannot be evaluated fails its host.
    fn hosts_meeting_conditions(
        &mut self,
        play_state: &PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        host_indices: &[usize],
    ) -> Vec<usize> {
        if step.inherited.when.is_empty() {
            return host_indices.to_vec();
        }
        let scope = self.scope(&play_state.vars);
        let mut selected = Vec::new();
        for &host_index in host_indices {
            let Some(host) = self.hosts.get(host_index) else { continue };
            let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            match plan::conditions(&self.context.engine, &step.inherited.when, &vars) {
                Ok(None) => selected.push(host_index),
                Ok(Some(_)) => {}
                Err(error) => {
                    let mut outcome = ItemOutcome::from_template_error(&error, &step.task.mark);
                    fail_unknown_in_real_run(&self.context, &mut outcome);
                    if outcome.status == Status::Failed {
                        let name = step.full_name(&step.task.name);
                        self.fail_hosts(program, step, &name, &[host_index], &outcome);
                    }
                }
            }
        }
        selected
    }

    /// Applies `change` to the hosts at `host_indices`.
    pub fn update_hosts(&mut self, host_indices: &[usize], change: impl Fn(&mut HostRun)) {
        for host_index in host_indices {
            self.hosts.get_mut(*host_index).into_iter().for_each(&change);
        }
    }
}

impl HostRun {
    /// Makes a failed or lost host available to later plays. As in Ansible, it does not return to
    /// the current one.
    fn clear_errors(&mut self) {
        if !self.is_out && !self.flow.is_dead() {
            return;
        }
        if self.lost_reason.take().is_some() {
            (self.lost_hint, self.refuses_login) = (None, false);
            self.log_out();
        }
        self.postpone_handlers();
        self.flow = HostFlow::default();
        (self.is_out, self.stopped, self.ended_play) = (false, false, true);
    }
}
