//! Decides for how long to wait for rollouts. Performs no I/O.

use std::time::Duration;

use k3sup_rs_protocol::health::{Rollout, RolloutState};

/// The time for which new pods must stay ready. One without a probe is ready as soon as it starts.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// The same if pods are missing, which may only be waiting for their volumes.
const DEGRADED_TIME: Duration = Duration::from_secs(10);

/// The same for a container that has crashed before, and may only be between two crashes.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// Returns the reason that `rollout` does not serve.
pub(super) fn problem(rollout: &Rollout) -> Option<&str> {
    match &rollout.state {
        RolloutState::Pending(text) | RolloutState::Failed(text) => Some(text),
        RolloutState::Complete | RolloutState::Degraded(_) => None,
    }
}

/// Returns the rollouts that do not serve, without the Services of the workloads among them.
pub(super) fn without_symptoms(rollouts: &[Rollout]) -> Vec<&Rollout> {
    let failed = || rollouts.iter().filter(|it| problem(it).is_some());
    failed().filter(|service| !failed().any(|it| service.backends.contains(&it.object))).collect()
}

/// One wait for rollouts. Times are measured from its start.
pub(super) struct Course {
    /// The time that may pass without progress.
    timeout: Duration,
    best_progress: usize,
    progressed_at: Duration,
    serving_since: Option<Duration>,
}

impl Course {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, best_progress: 0, progressed_at: Duration::ZERO, serving_since: None }
    }

    /// Notes an observation, and returns whether it is final. Without `rollouts`, it has failed.
    pub(super) fn is_over(&mut self, rollouts: Option<&[Rollout]>, now: Duration) -> bool {
        let all = rollouts.unwrap_or_default();
        let progress = all.iter().map(|it| it.progress).sum();
        if progress > self.best_progress {
            (self.best_progress, self.progressed_at, self.serving_since) = (progress, now, None);
        }
        if rollouts.is_none() || all.iter().any(|it| problem(it).is_some()) {
            self.serving_since = None;
            let causes = without_symptoms(all);
            let is_pending = |it: &&Rollout| matches!(it.state, RolloutState::Pending(_));
            let is_hopeless = rollouts.is_some() && !causes.iter().any(is_pending);
            return is_hopeless || now >= self.progressed_at + self.timeout;
        }
        let observed = now.saturating_sub(*self.serving_since.get_or_insert(now));
        all.iter().all(|rollout| match (&rollout.state, rollout.ready_for) {
            (RolloutState::Degraded(_), _) => observed >= DEGRADED_TIME,
            (_, None) => true,
            // A node's clock may be ahead.
            (_, Some(ready_for)) => {
                let needed = if rollout.has_crashed { RECOVERY_TIME } else { SETTLING_TIME };
                ready_for.max(observed) >= needed
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a wait of 60 s ends, and whether the rollout serves then. `pods`
    /// gives the number of ready pods out of three, for each second.
    fn end(pods: impl Fn(u64) -> usize, has_crashed: bool) -> (u64, bool) {
        let mut course = Course::new(Duration::from_secs(60));
        let is_over = |second: &u64| {
            let mut rollout = Rollout::default();
            (rollout.progress, rollout.has_crashed) = (pods(*second), has_crashed);
            rollout.ready_for = Some(Duration::ZERO);
            if rollout.progress < 3 {
                rollout.state = RolloutState::Pending(String::new());
            }
            course.is_over(Some(&[rollout]), Duration::from_secs(*second))
        };
        let second = (0..1000).find(is_over).unwrap();
        (second, pods(second) == 3)
    }

    #[test]
    fn the_service_of_a_failed_workload_does_not_prolong_the_wait() {
        let rollout = |object: &str, state| Rollout {
            object: object.to_owned(),
            state,
            ..Rollout::default()
        };
        let workload = rollout("Deployment shop/web", RolloutState::Failed(String::new()));
        let mut service = rollout("Service shop/web", RolloutState::Pending(String::new()));
        let is_over = |all: &[Rollout]| {
            Course::new(Duration::from_secs(60)).is_over(Some(all), Duration::ZERO)
        };
        assert!(!is_over(&[workload.clone(), service.clone()]));
        service.backends.push(workload.object.clone());
        assert!(is_over(&[workload, service]));
    }

    #[test]
    fn progress_extends_the_wait_and_moments_between_crashes_do_not_end_it() {
        assert_eq!(end(|_| 0, false), (60, false));
        assert_eq!(end(|second| usize::try_from(second / 50).unwrap().min(3), false), (155, true));
        assert_eq!(end(|second| 3 * usize::from(second % 25 < 3), false), (60, false));
        assert_eq!(end(|second| 3 * usize::from(second % 25 < 20), true), (70, false));
    }
}
