//! Keeps hosts that edit one file from overwriting each other's edits.
//!
//! A task is planned for all hosts before any of them is changed. If two hosts are one machine, or take
//! turns on a shared file system, the second plan must see the first edit even if it has no changes.

use std::collections::BTreeSet;

use k3sup_rs_ansible::playbook::program::TaskStep;

use super::JobPhase;
use crate::execution::job::Job;
use crate::hooks::Hooks;
use crate::run::Run;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns whether each of `jobs` must see the files that the earlier ones have written.
    pub(super) fn may_share_files(&self, jobs: &[Job], throttle: u32) -> bool {
        if self.context.conventions.has_known_effects || !jobs.iter().any(Job::only_edits_files) {
            return false;
        }
        let targets: BTreeSet<usize> = jobs.iter().map(|job| job.target).collect();
        let hosts = targets.iter().filter_map(|target| self.hosts.get(*target));
        let mut machines = BTreeSet::new();
        let has_aliases = hosts
            .filter_map(|host| Some((host.machine_id()?, host.lab_root())))
            .any(|machine| !machines.insert(machine));
        let is_sequential = throttle == 1 || self.context.concurrency(1) == 1;
        has_aliases || (is_sequential && targets.len() > 1)
    }

    /// Executes the jobs one at a time, and plans each again after the previous one.
    pub(super) async fn execute_in_turn(&mut self, jobs: &mut Vec<Job>, step: &TaskStep) {
        for mut job in std::mem::take(jobs) {
            let is_outdated = !jobs.is_empty() && job.can_be_planned_again();
            if is_outdated {
                job.discard_plans();
            }
            let mut single_job = vec![job];
            if is_outdated {
                self.invalidate_other_hosts();
                self.process_jobs(&mut single_job, JobPhase::Plan, step).await;
            }
            self.execute_jobs(&mut single_job, step, 1).await;
            jobs.append(&mut single_job);
        }
    }
}
