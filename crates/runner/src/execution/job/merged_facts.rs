//! Keeps only the last value of each variable in a `set_fact` loop. A loop that extends a list would
//! otherwise keep all its earlier lengths.

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::TaskStep;

use super::{ItemStage, Job, JobItem};
use crate::context::RunContext;

#[derive(Default)]
pub(super) struct MergedFacts {
    facts: VarLayer,
    /// The index of the last item that has set any.
    last_item: usize,
}

impl MergedFacts {
    /// Returns `None` if anything may look at the variables of a single item.
    pub(super) fn for_task(context: &RunContext<'_>, step: &TaskStep) -> Option<Self> {
        let task = &step.task;
        let is_unseen = task.module.name == "set_fact"
            && task.loop_.as_ref().is_some_and(|control| control.label.is_none())
            && task.register.is_none()
            && !task.args.contains_key("cacheable")
            && step.inherited.delegate_to.is_none()
            && context.options.verbosity == 0;
        is_unseen.then(Self::default)
    }

    pub(super) fn take_from(&mut self, item: &mut JobItem) {
        if let ItemStage::Ended(outcome) = &mut item.stage
            && !outcome.facts.is_empty()
        {
            self.facts.extend(std::mem::take(&mut outcome.facts));
            self.last_item = item.index;
            if outcome.status != crate::event::Status::Failed {
                outcome.result.remove("ansible_facts");
            }
        }
    }

    /// Lets the last of those items set all variables.
    pub(super) fn give_back(self, jobs: &mut [Job]) {
        let mut items = jobs.iter_mut().flat_map(|job| &mut job.items);
        let last = items.find(|item| item.index == self.last_item);
        if let Some(ItemStage::Ended(outcome)) = last.map(|item| &mut item.stage) {
            outcome.facts = self.facts;
        }
    }
}
