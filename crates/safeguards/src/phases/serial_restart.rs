//! Handles user-defined playbooks that restart all servers at once, as many do. The servers are
//! restarted one at a time instead, each when the others can keep the quorum without it.

use std::time::Duration;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Change, ServiceAction};
use k3sup_rs_runner::execution::job::Job;
use k3sup_rs_runner::waiter::Waiter;

use crate::Run;
use crate::observe::ClusterRun as _;
use crate::phases::quorum::check_safety;

/// The time that a restarted server gets to become a healthy member again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns whether `jobs`, which are unsafe to run concurrently, may be safe one at a time.
/// That does not hold for stopping servers, which do not come back.
pub(crate) fn can_run_serially(run: &Run<'_>, jobs: &[Job]) -> bool {
    let is_stop =
        |change: &&Change| matches!(change, Change::Service { action: ServiceAction::Stop, .. });
    !run.policy.is_operation && jobs.iter().flat_map(Job::changes).filter(is_stop).count() < 2
}

/// Executes the jobs one at a time (a `throttle` of 1), each as soon as it is safe.
pub(crate) async fn execute_serially(
    run: &mut Run<'_>,
    jobs: &mut Vec<Job>,
    step: &TaskStep,
) -> Result<(), Failure> {
    run.context.warn("changing one server at a time, so that the cluster keeps its quorum");
    for job in std::mem::take(jobs) {
        let mut single_job = vec![job];
        // Waiting does not fix a problem that existed before this run changed anything.
        let may_recover = run.changed || !jobs.is_empty();
        let mut waiter = Waiter::new("the servers", RECOVERY_TIMEOUT, Duration::from_secs(1));
        while let Some(dangers) =
            check_safety(run, &single_job).await?.filter(|findings| !findings.is_empty())
        {
            let reason = dangers.first().map_or("", |it| &it.message);
            if !may_recover || !waiter.retry(&*run.context, reason).await? {
                return run.refuse(&dangers);
            }
        }
        run.execute_jobs(&mut single_job, step, 1).await;
        jobs.append(&mut single_job);
    }
    Ok(())
}
