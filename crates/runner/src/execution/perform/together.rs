//! Sends the planned jobs of several tasks to a host in one request.

use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::{ChangeResult, HostError};

use super::ItemRunner;
use super::outcome::outcome_from_results;
use crate::context::RunContext;
use crate::execution::job::{ItemStage, Job, JobItem};
use crate::execution::pending;
use crate::hosts::host::HostRun;
use crate::hosts::reconnect::ChangeOutcome;

type ChangeResults = [Result<ChangeResult, HostError>];

/// Sends the changes of `job`, which belongs to `step`, and of the `later` jobs. Those that the host
/// has reached are kept on it. Executing a job completes the items that this leaves unfinished.
pub(crate) async fn send_together(
    context: &RunContext<'_>,
    host: &mut HostRun,
    step: &TaskStep,
    job: &mut Job,
    mut later: Vec<(Arc<TaskStep>, Job)>,
) {
    let (user, pending_before) = (job.user.clone(), host.pending_handlers.clone());
    let (mut request, mut marker_counts) = (Vec::new(), Vec::new());
    let items = job.items.iter().chain(later.iter().flat_map(|(_, job)| &job.items));
    for item in items.filter(|item| !item.changes().is_empty()) {
        let markers = pending::marker_changes(host, &item.task_keywords.notify, false);
        marker_counts.push(markers.len());
        request.extend(markers.into_iter().chain(item.request()));
    }
    // A marker exists only if the host reaches its item.
    host.pending_handlers = pending_before;
    if request.is_empty() {
        host.jobs_ahead = later.into();
        return;
    }
    match host.change(context, user.as_deref(), request).await {
        Err(error) => return job.abort(context, error),
        Ok(ChangeOutcome::Reconnected) => {
            job.was_in_flight = true;
            for (_, job) in &mut later {
                job.was_in_flight = true;
            }
        }
        Ok(ChangeOutcome::Results(results)) => {
            let (mut results, mut marker_counts) = (results.as_slice(), marker_counts.into_iter());
            let mut succeeds = |step: &TaskStep, job: &mut Job| {
                let mut runner = ItemRunner { context, host, user: user.as_deref(), step };
                job.items.iter_mut().filter(|item| !item.changes().is_empty()).all(|item| {
                    runner.take_results(item, marker_counts.next().unwrap_or(0), &mut results)
                })
            };
            if !succeeds(step, job) {
                later.clear();
            } else if let Some(failed) = later.iter_mut().position(|it| !succeeds(&it.0, &mut it.1))
            {
                later.truncate(failed + 1);
            }
        }
    }
    host.jobs_ahead = later.into();
}

impl ItemRunner<'_, '_> {
    /// Ends `item` with the next `results`, which start with those of its markers. Returns whether
    /// it has succeeded. After a conflict, it is planned again at its turn.
    fn take_results(
        &mut self,
        item: &mut JobItem,
        marker_count: usize,
        results: &mut &ChangeResults,
    ) -> bool {
        let ItemStage::Planned(input, planned) = &item.stage else { return false };
        let (own, rest) = results.split_at(results.len().min(marker_count + item.changes().len()));
        *results = rest;
        pending::record_markers(self.host, &item.task_keywords.notify);
        if item.conditions.record_conflict(own) {
            item.discard_plan();
            return false;
        }
        let error = own.iter().find_map(|result| result.as_ref().err());
        let own = error.map_or(Ok(own.get(marker_count..).unwrap_or_default()), Err);
        let outcome = outcome_from_results(self.step, item, input, planned, own);
        item.stage = ItemStage::Ended(Box::new(self.conclude(item, outcome)));
        error.is_none()
    }
}
