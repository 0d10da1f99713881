//! Judges what a task plans on all its hosts, before any of it is sent.

use k3sup_rs_core::error::Failure;

use super::api_servers::check_spare;
use super::bootstrap::bootstrap_plan_changed;
use super::quorum::check_safety;
use super::serial_restart::{can_run_serially, execute_serially};
use crate::envelope::deadline;
use crate::observe::ClusterRun as _;
use crate::{Run, transaction};
use k3sup_rs_runner::execution::job::{ItemStage, Job};
use k3sup_rs_runner::hooks::{PlannedStep, Review};

/// A command that only looks, such as the one that lists outdated packages, is not reported as a change.
fn changes(job: &Job) -> bool {
    let mut stages = job.items.iter().map(|item| &item.stage);
    stages.any(|stage| matches!(stage, ItemStage::Planned(_, it) if it.is_reported_as_changed()))
}

pub(crate) async fn review(
    run: &mut Run<'_>,
    task: PlannedStep<'_>,
    jobs: &mut Vec<Job>,
) -> Result<Review, Failure> {
    let PlannedStep { step, vars, hosts, is_whole } = task;
    if !run.policy.transactions.is_driving {
        let changing: Vec<usize> =
            jobs.iter().filter(|job| changes(job)).map(|job| job.target).collect();
        deadline::before_change(run, &changing, false)?;
    }
    check_spare(run, step, jobs).await?;
    let is_judged = transaction::applies(run);
    if is_judged {
        transaction::before_task(run, step, jobs).await?;
    } else if transaction::drains::resets_some_nodes(run) {
        Box::pin(transaction::drains::check_before_start(run, jobs)).await;
    }
    let mut findings = check_safety(run, jobs).await?;
    if is_whole && findings.is_some() && bootstrap_plan_changed(run, step, vars, hosts) {
        *jobs = run.plan_jobs(step, vars, hosts).await;
        findings = check_safety(run, jobs).await?;
    }
    let findings = findings.unwrap_or_default();
    if findings.is_empty() {
        if is_judged {
            Box::pin(transaction::before_changes(run, step, jobs)).await?;
        }
        return Ok(Review::Approved);
    }
    run.report_planned_warnings(jobs);
    if can_run_serially(run, jobs) {
        execute_serially(run, jobs, step).await?;
    } else {
        run.refuse(&findings)?;
    }
    Ok(Review::Executed)
}
