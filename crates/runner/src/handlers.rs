//! Runs handlers. A notified host runs each handler once, in the order of definition.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::program::{Flow, Step, TaskStep};
use k3sup_rs_core::error::Failure;

use super::play::Playing;
use super::{Run, pending};

impl Run<'_> {
    /// Runs the notified handlers in order.
    pub(super) async fn flush(
        &mut self,
        playing: &mut Playing<'_>,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let mut number = 0;
        while let Some(Step::Task(step)) = playing.handlers.steps.get(number).cloned() {
            self.expand(playing, wave);
            let force = playing.play.force_handlers;
            let is_due = |place: &usize| {
                self.hosts.get(*place).is_some_and(|host| {
                    !host.out && host.due.contains(&number) && (force || !host.flow.is_dead())
                })
            };
            let due: Vec<usize> = wave.iter().copied().filter(is_due).collect();
            number += 1;
            if due.is_empty() {
                continue;
            }
            // A handler runs outside all blocks.
            let mut flows = Vec::new();
            for host in due.iter().filter_map(|place| self.hosts.get(*place)) {
                flows.push(host.flow.clone());
            }
            for place in &due {
                if let Some(host) = self.hosts.get_mut(*place) {
                    host.due.remove(&(number - 1));
                    host.flow = Flow::default();
                }
            }
            let mut program = playing.handlers.only(&step);
            self.steps(playing, &mut program, &due, true).await?;
            for (place, mut flow) in due.iter().zip(flows) {
                let Some(host) = self.hosts.get_mut(*place) else { continue };
                if host.flow.is_dead() {
                    flow.leave();
                }
                host.flow = flow;
            }
        }
        self.expand(playing, wave);
        for &place in wave {
            let Some(host) = self.hosts.get_mut(place).filter(|host| !host.out) else { continue };
            let force = playing.play.force_handlers;
            if !host.due.is_empty() || (host.flow.is_dead() && !force) {
                continue;
            }
            if let Err(error) = pending::settle(&self.context, host).await {
                super::gather::lost(&self.context, host, "handlers", &error);
            }
        }
        Ok(())
    }

    /// Resolves the pending notifications to handlers.
    fn expand(&mut self, playing: &Playing<'_>, wave: &[usize]) {
        for &place in wave {
            let names = match self.hosts.get_mut(place) {
                Some(host) => std::mem::take(&mut host.notified),
                None => continue,
            };
            for name in names.iter().flat_map(|name| playing.handlers.names_in(name)) {
                let found = self.answering(playing, place, name);
                if found.is_empty() {
                    self.context.warn(format!("no handler is named `{name}`"));
                }
                if let Some(host) = self.hosts.get_mut(place) {
                    host.due.extend(found);
                }
            }
        }
    }

    /// Returns the indices of the handlers that `name` notifies: the first with that name, and all
    /// that listen to it.
    fn answering(&self, playing: &Playing<'_>, place: usize, name: &str) -> BTreeSet<usize> {
        let steps = playing.handlers.by_precedence();
        let called = |step: &TaskStep| {
            step.is_called(name)
                || (step.task.name.contains("{{")
                    && self.name_of(step, &playing.vars, &[place]) == step.full_name(name))
        };
        let named = steps.iter().find(|(_, step)| called(step)).map(|(at, _)| *at);
        let mut found: BTreeSet<usize> = named.into_iter().collect();
        let mut names: Vec<&str> = Vec::new();
        for (at, step) in &steps {
            let own = step.task.name.as_str();
            let has_name = own != step.task.module.name;
            if step.task.listen.iter().any(|topic| topic == name)
                && !(has_name && names.contains(&own))
            {
                names.push(own);
                found.insert(*at);
            }
        }
        found
    }
}
