//! The records as the commands that change nothing see them.

use futures::future::LocalBoxFuture;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;

use super::history::OperationRecord;
use super::identity::{Discrepancy, DiscrepancyKind, compare};
use super::observation::{Depth, Observation, observe};
use super::unfinished::{self, Unfinished};
use crate::policy::new_run;
use crate::{Run, SurveyPurpose};
use k3sup_rs_runner::Job;
use k3sup_rs_runner::hosts::host::HostRun;

/// What the servers record about their cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterRecords {
    /// The cluster's name.
    pub name: Option<String>,
    /// The operations, oldest first.
    pub operations: Vec<OperationRecord>,
    /// The ID of the operation that holds the lock.
    pub running: Option<String>,
    /// The hosts of other clusters and the unfinished operations, each with advice.
    pub warnings: Vec<String>,
}

/// Reads the records of the servers of `job`.
///
/// # Errors
/// Fails if no server is reachable.
pub fn read_records(job: Job<'_>) -> LocalBoxFuture<'_, Result<ClusterRecords, Failure>> {
    Box::pin(async move {
        let mut events = Vec::new();
        let mut run = new_run(job, &mut events)?;
        run.hosts.retain(HostRun::is_server);
        observe(&mut run, Depth::Files).await;
        let observation = Observation::of(&run);
        if observation.records.is_empty() {
            return Err(Failure::new(ExitCode::Unreachable, "no server is reachable"));
        }
        let (comparison, (history, _)) =
            (compare(&observation.evidence(&run)), observation.history());
        let is_about_cluster =
            |it: &&Discrepancy| it.kind.is_foreign() || it.kind == DiscrepancyKind::RenamedCluster;
        let conflicts = comparison.discrepancies.iter().filter(is_about_cluster);
        let conflicts = conflicts.map(|it| run.context.masker.mask(&it.message));
        let unfinished = unfinished::find(&run, &history).into_iter().map(|it| it.to_string());
        let running = history.operations.iter().find(|it| unfinished::may_be_running(&run, it));
        Ok(ClusterRecords {
            warnings: conflicts.chain(unfinished).collect(),
            name: comparison.cluster.map(|cluster| cluster.name),
            running: running.map(|operation| operation.id.clone()),
            operations: history.operations,
        })
    })
}

/// Returns the findings about the identity of the observed hosts, and about unfinished operations.
pub(crate) fn findings(run: &Run<'_>, purpose: SurveyPurpose) -> Vec<Problem> {
    let observation = Observation::of(run);
    let is_doctor = purpose == SurveyPurpose::Doctor;
    let mut discrepancies = compare(&observation.evidence(run)).discrepancies;
    // Other checks report an empty host. `replace` checks a new one while the old one runs.
    discrepancies.retain(|discrepancy| match discrepancy.kind {
        DiscrepancyKind::Reinstalled => false,
        DiscrepancyKind::RunsElsewhere | DiscrepancyKind::OtherServers => is_doctor,
        _ => true,
    });
    let mut unfinished = unfinished::find(run, &observation.history().0);
    unfinished.retain(|it| it.spec.resume != super::spec::Resume::Fence);
    discrepancies
        .iter()
        .map(Discrepancy::finding)
        .chain(unfinished.into_iter().map(Unfinished::finding))
        .collect()
}
