//! Implements `meta` tasks, which control the run itself.

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::{HostFlow, PlayProgram, TaskStep};
use k3sup_rs_core::error::Failure;
use serde_json::Value as Json;

use super::play::PlayState;
use crate::Run;

impl Run<'_> {
    /// Performs the action of `step` on the hosts whose conditions hold.
    pub(crate) async fn meta(
        &mut self,
        playing: &mut PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let action = step.task.args.get("action").and_then(Json::as_str).unwrap_or_default();
        let host_indices = self.hosts_reaching(wave, step);
        let scope = self.scope(&playing.vars);
        let holds = |host_index: &usize| {
            let Some(host) = self.hosts.get(*host_index) else { return false };
            let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            let held = k3sup_rs_ansible::plan::conditions(
                &self.context.engine,
                &step.inherited.when,
                &vars,
            );
            matches!(held, Ok(None))
        };
        let chosen: Vec<usize> = host_indices.into_iter().filter(holds).collect();
        drop(scope);
        if chosen.is_empty() {
            return Ok(());
        }
        let mut each = |host_indices: &[usize],
                        change: &dyn Fn(&mut crate::hosts::host::HostRun)| {
            for host_index in host_indices {
                self.hosts.get_mut(*host_index).into_iter().for_each(change);
            }
        };
        match action {
            "flush_handlers" => self.flush(playing, &chosen).await?,
            "end_play" | "end_batch" => {
                playing.is_over |= action == "end_play";
                each(wave, &|host| host.ended_play = true);
            }
            "end_host" => each(&chosen, &|host| host.ended_play = true),
            "end_role" => each(&chosen, &|host| host.flow.end_role(step)),
            "clear_facts" => each(&chosen, &|host| host.clear_facts()),
            "clear_host_errors" => each(&chosen, &|host| host.flow = HostFlow::default()),
            "reset_connection" => each(&chosen, &|host| host.log_out()),
            // The inventory is read on every run.
            "noop" | "refresh_inventory" => {}
            // The module validates the argument and lists the supported actions.
            _ => self.task(playing, program, step, wave, false).await?,
        }
        Ok(())
    }
}
