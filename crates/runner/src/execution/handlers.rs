//! Runs handlers. At a flush, a notified host runs each handler once, in the order of definition.
//!
//! The handlers run as if they stood in place of the flush, so the blocks around it handle their
//! failures. A handler that a later one notifies runs at the next flush. `wave` holds the indices
//! of the hosts that run in lockstep.

use std::collections::BTreeSet;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::{FlushScope, PlayProgram, ProgramStep, TaskStep};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::pending;
use super::play::PlayState;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::hosts::initial_reads::mark_host_lost;
use crate::run::Run;

impl HostRun {
    /// Returns whether a handler has been notified and has not run yet.
    pub(crate) fn has_notifications(&self) -> bool {
        !self.notified.is_empty() || !self.due_handlers.is_empty()
    }

    /// Forgets the notifications for the rest of the run. Their markers stay on the host.
    pub(crate) fn postpone_handlers(&mut self) {
        self.notified.clear();
        self.due_handlers.clear();
        self.pending_handlers.clear();
    }
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Runs the notified handlers at the end of a section, which may be the last one of the play.
    pub(crate) async fn flush_after_section(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        wave: &[usize],
        is_last: bool,
    ) -> Result<(), Failure> {
        let flush = program.section_flush_scope();
        let mut selected = Vec::new();
        for &host_index in wave {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            // The restart of a node that has left the play stays pending.
            if host.ended_play && self.context.conventions.isolates_failures {
                host.postpone_handlers();
            }
            let is_forced = play_state.force_handlers && host.has_notifications();
            if host.is_out || (host.flow.is_dead() && !is_forced) {
                continue;
            }
            if host.flow.is_dead() {
                host.flow.force_handlers(&flush);
            }
            selected.push(host_index);
        }
        self.flush_handlers(play_state, program, &flush, &selected, wave).await?;
        for host_index in selected {
            let Some(host) = self.hosts.get_mut(host_index) else { continue };
            if host.flow.is_dead() {
                host.postpone_handlers();
            } else if is_last && !host.due_handlers.is_empty() {
                let due = std::mem::take(&mut host.due_handlers);
                let handlers = play_state.handlers.tasks().enumerate();
                for (_, handler) in handlers.filter(|(index, _)| due.contains(index)) {
                    self.context.warn(format!(
                        "{}: the handler `{}` did not run, because it was notified after its last \
                         turn in the play; define it below the handlers that notify it",
                        host.name(),
                        handler.task.name
                    ));
                }
                self.clear_markers(BTreeSet::from([host_index])).await;
            }
        }
        Ok(())
    }

    /// Runs the notified handlers on the `selected` hosts of `wave`, at the position `flush` of
    /// `program`.
    pub(crate) async fn flush_handlers(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        flush: &FlushScope,
        selected: &[usize],
        wave: &[usize],
    ) -> Result<(), Failure> {
        let steps = std::mem::take(&mut program.steps);
        let failed = self.run_due_handlers(play_state, program, flush, selected, wave).await;
        program.steps = steps;
        let failed = failed?;
        // The failures have been handled as those of the handlers, not of the flush.
        self.begin_step(wave);
        let is_done = |index: &usize| {
            !failed.contains(index)
                && self.hosts.get(*index).is_some_and(|it| !it.is_out && !it.has_notifications())
        };
        let done = selected.iter().copied().filter(is_done).collect();
        self.clear_markers(done).await;
        Ok(())
    }

    /// Makes each due handler the only step of `program` and runs it. Returns the hosts on which a
    /// handler did not finish.
    async fn run_due_handlers(
        &mut self,
        play_state: &mut PlayState<'_>,
        program: &mut PlayProgram,
        flush: &FlushScope,
        selected: &[usize],
        wave: &[usize],
    ) -> Result<BTreeSet<usize>, Failure> {
        let (mut failed, mut next) = (BTreeSet::new(), 0);
        loop {
            self.resolve_notifications(play_state, selected);
            let hosts = selected.iter().filter_map(|host_index| self.hosts.get(*host_index));
            let due = hosts.filter_map(|host| host.due_handlers.range(next..).next());
            let Some(index) = due.min().copied() else { return Ok(failed) };
            next = index + 1;
            let Some(ProgramStep::Task(handler)) = play_state.handlers.steps.get(index) else {
                continue;
            };
            let (step, block) = program.place_handler(handler, flush);
            let mut started = Vec::new();
            for &host_index in selected {
                let Some(host) = self.hosts.get_mut(host_index) else { continue };
                if host.due_handlers.contains(&index) {
                    host.flow.enter(block);
                    // After a failure, the handler stays due for the next flush.
                    if host.flow.runs(&step) {
                        host.due_handlers.remove(&index);
                        started.push(host_index);
                    }
                }
            }
            let step = Arc::new(step);
            program.steps = vec![ProgramStep::Task(Arc::clone(&step))];
            self.run_steps(play_state, program, wave, true).await?;
            failed.extend(started.into_iter().filter(|host_index| {
                self.hosts.get(*host_index).is_some_and(|host| !host.flow.runs(&step))
            }));
        }
    }

    async fn clear_markers(&mut self, host_indices: BTreeSet<usize>) {
        let context = &self.context;
        let hosts = self.hosts.iter_mut().enumerate().filter(|(it, _)| host_indices.contains(it));
        let tasks = hosts.map(async |(_, host)| {
            if let Err(error) = pending::clear_markers(context, host).await {
                mark_host_lost(context, host, "handlers", &error);
            }
        });
        context.for_all_hosts(tasks).await;
    }

    /// Returns whether [`Self::check_notifications`] will find the handlers for `notified`.
    pub(super) fn has_handler(
        &self,
        play_state: &PlayState<'_>,
        host_index: usize,
        notified: &str,
    ) -> bool {
        let is_found = |name| !self.matching_handlers(play_state, host_index, name).is_empty();
        play_state.handlers.names_in(notified).into_iter().all(is_found)
    }

    /// Checks that the new notifications of the hosts in `wave` name handlers.
    ///
    /// # Errors
    /// As in Ansible, an unknown handler ends the run unless `error_on_missing_handler` is off.
    pub(crate) fn check_notifications(
        &self,
        play_state: &mut PlayState<'_>,
        step: &TaskStep,
        wave: &[usize],
    ) -> Result<(), Failure> {
        for &host_index in wave.iter().filter(|_| !step.task.notify.is_empty()) {
            let Some(host) = self.hosts.get(host_index) else { continue };
            for notified in &host.notified {
                if !play_state.checked_notifications.insert(notified.clone()) {
                    continue;
                }
                for name in play_state.handlers.names_in(notified) {
                    if !self.matching_handlers(play_state, host_index, name).is_empty() {
                        continue;
                    }
                    let message = self.context.masker.mask(&format!(
                        "{}: the requested handler '{name}' was not found, but {} notified it",
                        step.task.mark,
                        host.name()
                    ));
                    if !self.context.library.parse_settings().allows_missing_handlers {
                        let hint = "add a handler with this `name` or `listen` topic to the play";
                        // Not `BadInput`, which promises that nothing was changed.
                        return Err(Failure::new(ExitCode::Error, message).hint(hint));
                    }
                    self.context.warn(message);
                }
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
            let roles = step.role().into_iter().flat_map(|role| [&role.name, &role.full_name]);
            let unprefixed =
                roles.filter_map(|role| name.strip_prefix(role.as_str())?.strip_prefix(" : "));
            step.is_called(name)
                || (step.task.name.contains("{{") && {
                    let rendered = self.display_name(step, &play_state.vars, &[host_index]);
                    unprefixed.chain([name]).any(|name| step.full_name(name) == rendered)
                })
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
