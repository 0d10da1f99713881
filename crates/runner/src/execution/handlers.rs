//! Runs handlers. A notified host runs each handler once, in the order of definition.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::program::{HostFlow, ProgramStep, TaskStep};
use k3sup_rs_core::error::Failure;

use super::pending;
use super::play::PlayState;
use crate::Run;

impl Run<'_> {
    /// Runs the notified handlers in order on the hosts of `wave`, the indices of the hosts in the
    /// current `serial` batch.
    pub(crate) async fn flush_handlers(
        &mut self,
        play_state: &mut PlayState<'_>,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let mut handler_index = 0;
        while let Some(ProgramStep::Task(step)) =
            play_state.handlers.steps.get(handler_index).cloned()
        {
            self.resolve_notifications(play_state, wave);
            let force = play_state.play.force_handlers;
            let is_due = |host_index: &usize| {
                self.hosts.get(*host_index).is_some_and(|host| {
                    !host.is_out
                        && host.due_handlers.contains(&handler_index)
                        && (force || !host.flow.is_dead())
                })
            };
            let due: Vec<usize> = wave.iter().copied().filter(is_due).collect();
            handler_index += 1;
            if due.is_empty() {
                continue;
            }
            // A handler runs outside all blocks.
            let mut flows = Vec::new();
            for host in due.iter().filter_map(|host_index| self.hosts.get(*host_index)) {
                flows.push(host.flow.clone());
            }
            for host_index in &due {
                if let Some(host) = self.hosts.get_mut(*host_index) {
                    host.due_handlers.remove(&(handler_index - 1));
                    host.flow = HostFlow::default();
                }
            }
            let mut program = play_state.handlers.only(&step);
            self.run_steps(play_state, &mut program, &due, true).await?;
            for (host_index, mut flow) in due.iter().zip(flows) {
                let Some(host) = self.hosts.get_mut(*host_index) else { continue };
                if host.flow.is_dead() {
                    flow.leave();
                }
                host.flow = flow;
            }
        }
        self.resolve_notifications(play_state, wave);
        for &host_index in wave {
            let Some(host) = self.hosts.get_mut(host_index).filter(|host| !host.is_out) else {
                continue;
            };
            let force = play_state.play.force_handlers;
            if !host.due_handlers.is_empty() || (host.flow.is_dead() && !force) {
                continue;
            }
            if let Err(error) = pending::clear_markers(&self.context, host).await {
                crate::hosts::initial_reads::mark_host_lost(
                    &self.context,
                    host,
                    "handlers",
                    &error,
                );
            }
        }
        Ok(())
    }

    /// Resolves the pending notifications to handlers.
    fn resolve_notifications(&mut self, play_state: &PlayState<'_>, wave: &[usize]) {
        for &host_index in wave {
            let names = match self.hosts.get_mut(host_index) {
                Some(host) => std::mem::take(&mut host.notified),
                None => continue,
            };
            for name in names.iter().flat_map(|name| play_state.handlers.names_in(name)) {
                let handler_indices = self.matching_handlers(play_state, host_index, name);
                if handler_indices.is_empty() {
                    self.context.warn(format!("no handler is named `{name}`"));
                }
                if let Some(host) = self.hosts.get_mut(host_index) {
                    host.due_handlers.extend(handler_indices);
                }
            }
        }
    }

    /// Returns the indices of the handlers that `name` notifies: the first with that name, and all
    /// that listen to it.
    fn matching_handlers(
        &self,
        play_state: &PlayState<'_>,
        host_index: usize,
        name: &str,
    ) -> BTreeSet<usize> {
        let steps = play_state.handlers.by_precedence();
        let is_named = |step: &TaskStep| {
            step.is_called(name)
                || (step.task.name.contains("{{")
                    && self.display_name(step, &play_state.vars, &[host_index])
                        == step.full_name(name))
        };
        let named_handler = steps.iter().find(|(_, step)| is_named(step)).map(|(index, _)| *index);
        let mut handler_indices: BTreeSet<usize> = named_handler.into_iter().collect();
        let mut names: Vec<&str> = Vec::new();
        for (index, step) in &steps {
            let handler_name = step.task.name.as_str();
            let has_name = handler_name != step.task.module.name;
            if step.task.listen.iter().any(|topic| topic == name)
                && !(has_name && names.contains(&handler_name))
            {
                names.push(handler_name);
                handler_indices.insert(*index);
            }
        }
        handler_indices
    }
}
