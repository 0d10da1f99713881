//! Implements `meta` tasks, which control the run itself.

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::{HostFlow, PlayProgram, TaskStep};
use k3sup_rs_core::error::Failure;
use serde_json::Value as Json;

use super::play::PlayState;
use crate::Run;

impl Run<'_> {
    /// Performs the action of `step` on the hosts whose conditions hold. `wave` holds the indices
    /// of the hosts in the current `serial` batch.
    pub(crate) async fn run_meta_task(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let action = step.task.args.get("action").and_then(Json::as_str).unwrap_or_default();
        let host_indices = self.hosts_reaching(wave, step);
        let scope = self.scope(&play_state.vars);
        let conditions_hold = |host_index: &usize| {
            let Some(host) = self.hosts.get(*host_index) else { return false };
            let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            let false_condition = k3sup_rs_ansible::plan::conditions(
                &self.context.engine,
                &step.inherited.when,
                &vars,
            );
            matches!(false_condition, Ok(None))
        };
        let selected: Vec<usize> = host_indices.into_iter().filter(conditions_hold).collect();
        drop(scope);
        if selected.is_empty() {
            return Ok(());
        }
        let mut update_hosts =
            |host_indices: &[usize], change: &dyn Fn(&mut crate::hosts::host::HostRun)| {
                for host_index in host_indices {
                    self.hosts.get_mut(*host_index).into_iter().for_each(change);
                }
            };
        match action {
            "flush_handlers" => self.flush_handlers(play_state, &selected).await?,
            "end_play" | "end_batch" => {
                play_state.has_ended |= action == "end_play";
                update_hosts(wave, &|host| host.ended_play = true);
            }
            "end_host" => update_hosts(&selected, &|host| host.ended_play = true),
            "end_role" => update_hosts(&selected, &|host| host.flow.end_role(step)),
            "clear_facts" => update_hosts(&selected, &|host| host.clear_facts()),
            "clear_host_errors" => update_hosts(&selected, &|host| host.flow = HostFlow::default()),
            "reset_connection" => update_hosts(&selected, &|host| host.log_out()),
            // The inventory is read on every run.
            "noop" | "refresh_inventory" => {}
            // The module validates the argument and lists the supported actions.
            _ => self.run_task(play_state, program, step, wave, false).await?,
        }
        Ok(())
    }
}
