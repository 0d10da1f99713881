//! Implements `meta` tasks, which control the run itself.

use k3sup_rs_ansible::playbook::Layer;
use k3sup_rs_ansible::playbook::program::{Flow, Program, TaskStep};
use k3sup_rs_core::error::Failure;
use serde_json::Value as Json;

use super::Run;
use super::play::Playing;

impl Run<'_> {
    /// Performs the action of `step` on the hosts whose conditions hold.
    pub(super) async fn meta(
        &mut self,
        playing: &mut Playing<'_>,
        program: &Program,
        step: &TaskStep,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let action = step.task.args.get("action").and_then(Json::as_str).unwrap_or_default();
        let places = self.coming(wave, step);
        let scope = self.scope(&playing.vars);
        let holds = |place: &usize| {
            let Some(host) = self.hosts.get(*place) else { return false };
            let vars = scope.step(host, step, &Layer::new(), Layer::new());
            let held = k3sup_rs_ansible::plan::conditions(
                &self.context.engine,
                &step.inherited.when,
                &vars,
            );
            matches!(held, Ok(None))
        };
        let chosen: Vec<usize> = places.into_iter().filter(holds).collect();
        drop(scope);
        if chosen.is_empty() {
            return Ok(());
        }
        let mut each = |places: &[usize], change: &dyn Fn(&mut super::host::HostRun)| {
            for place in places {
                self.hosts.get_mut(*place).into_iter().for_each(change);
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
            "clear_host_errors" => each(&chosen, &|host| host.flow = Flow::default()),
            "reset_connection" => each(&chosen, &|host| host.log_out()),
            // The inventory is read on every run.
            "noop" | "refresh_inventory" => {}
            // The module validates the argument and lists the supported actions.
            _ => self.task(playing, program, step, wave, false).await?,
        }
        Ok(())
    }
}
