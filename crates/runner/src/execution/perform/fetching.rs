//! Copies the files that a plan names to the control node.

use std::collections::HashSet;

use k3sup_rs_ansible::modules::ModulePlan;
use k3sup_rs_ansible::plan::PlannedTask;
use k3sup_rs_ssh::RemoteError;

use super::ItemRunner;
use super::outcome::outcome_from_results;
use crate::event::Status;
use crate::execution::job::{ItemOutcome, ItemStage, JobItem};
use crate::files::fetch_file::{Fetched, Fetcher, Transfer};

impl ItemRunner<'_, '_> {
    pub(super) async fn fetch_files(
        &mut self,
        planned: &PlannedTask,
        outcome: &mut ItemOutcome,
    ) -> Result<(), RemoteError> {
        let results = self.fetch(&[&planned.plan]).await?;
        for result in results {
            record(outcome, result);
        }
        Ok(())
    }

    /// Runs the `items` that [`count_single_fetches`] has counted.
    pub(super) async fn fetch_together(
        &mut self,
        items: &mut [JobItem],
    ) -> Result<(), RemoteError> {
        self.host.record_unknown_effects();
        let plans: Vec<_> = items.iter().filter_map(single_fetch).collect();
        let results = self.fetch(&plans).await?;
        for (item, result) in items.iter_mut().zip(results) {
            let ItemStage::Planned(input, planned) = &item.stage else { continue };
            let mut outcome = outcome_from_results(self.step, item, input, planned, Ok(&[]));
            record(&mut outcome, result);
            item.stage = ItemStage::Ended(Box::new(self.conclude(item, outcome)));
        }
        Ok(())
    }

    async fn fetch(&mut self, plans: &[&ModulePlan]) -> Result<Vec<Fetched>, RemoteError> {
        let location = &self.step.task.place;
        let files: Vec<_> =
            plans.iter().flat_map(|plan| Transfer::all_of(plan, location)).collect();
        let shows_result = self.step.task.register.is_some() || self.context.options.verbosity > 0;
        let (context, host, user) = (self.context, &mut *self.host, self.user);
        let mut fetcher = Fetcher { context, host, user, shows_result };
        Box::pin(fetcher.fetch_all(&files)).await
    }
}

/// Returns how many of the first `items` only fetch one file, each to another place.
pub(super) fn count_single_fetches(items: &[JobItem]) -> usize {
    let mut destinations = HashSet::new();
    let plans = items.iter().map_while(single_fetch);
    plans.take_while(|plan| plan.fetched.iter().all(|file| destinations.insert(&file.to))).count()
}

fn single_fetch(item: &JobItem) -> Option<&ModulePlan> {
    let ItemStage::Planned(input, planned) = &item.stage else { return None };
    let is_all = planned.plan.fetched.len() == 1 && !planned.changes() && planned.wait.is_none();
    let is_plain = item.task_keywords.retries == 0 && item.task_keywords.time_limit().is_none();
    (is_all && is_plain && !input.check).then_some(&planned.plan)
}

fn record(outcome: &mut ItemOutcome, result: Fetched) {
    let was_changed = outcome.changed();
    match result {
        Ok(fields) => outcome.result.extend(fields),
        Err(reason) => outcome.fail(reason),
    }
    if (was_changed || outcome.changed()) && outcome.status == Status::Ok {
        outcome.status = Status::Changed;
    }
}
