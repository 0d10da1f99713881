//! Waits for a node in short intervals, to report what it lacks and to notice that it crashes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::view::KubernetesView;
use k3sup_rs_protocol::{Read, ReadResult, ServiceFacts};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::waiter::WaitProgress;
use k3sup_rs_ssh::RemoteError;

use super::node_service;
use crate::phases::repair::process::{restart_count, restart_count_read};

/// The time for which the host waits before it responds.
const INTERVAL: Duration = Duration::from_secs(2);

/// One crash may be an accident, such as a port that the previous process still holds.
const CRASHES_MAX: u32 = 2;

/// The number of consecutive samples that span more than two delays before a restart.
const SAMPLES_WITHOUT_PROCESS_MAX: u32 = 8;

/// Counts the crashes of a service from samples of its state.
#[derive(Default)]
pub(crate) struct CrashCounter {
    pid: Option<u32>,
    /// The processes that were seen, and have ended.
    exits: u32,
    /// The service manager's first count of restarts, which includes processes too brief to be seen.
    first_restarts: Option<u32>,
    was_stopped: bool,
    /// A lab host counts no restarts, but its starting services lack a process only after a crash.
    is_lab: bool,
    samples_without_process: u32,
}

impl CrashCounter {
    pub(crate) fn of(host: &HostRun) -> Self {
        Self { is_lab: !host.lab_root().is_empty(), ..Self::default() }
    }

    /// Adds a sample, and returns why the service will not become ready.
    pub(crate) fn add(
        &mut self,
        service: &ServiceFacts,
        restarts: Option<u32>,
    ) -> Option<&'static str> {
        self.exits += u32::from(self.pid.is_some() && self.pid != service.pid);
        self.pid = service.pid;
        let restarts =
            restarts.map_or(0, |now| now.saturating_sub(*self.first_restarts.get_or_insert(now)));
        // A service that is about to be restarted looks stopped for a moment.
        let is_stopped = !service.active && !service.starting;
        if std::mem::replace(&mut self.was_stopped, is_stopped) && is_stopped {
            return Some("is not running");
        }
        self.samples_without_process =
            if self.is_lab && service.pid.is_none() { self.samples_without_process + 1 } else { 0 };
        (self.exits.max(restarts) >= CRASHES_MAX
            || self.samples_without_process >= SAMPLES_WITHOUT_PROCESS_MAX)
            .then_some("keeps crashing")
    }
}

/// The time that a starting node has left. A node that makes progress gets more.
struct Allowance {
    limit: Duration,
    remaining: Duration,
    /// The time that can still be added.
    reserve: Duration,
    /// The reasons so far, without their numbers. A new one shows that an earlier obstacle has gone.
    reasons: BTreeSet<String>,
}

impl Allowance {
    fn new(limit: Duration) -> Self {
        Self { limit, remaining: limit, reserve: limit.saturating_mul(2), reasons: BTreeSet::new() }
    }

    fn spend(&mut self, time: Duration, reason: &str) {
        self.remaining = self.remaining.saturating_sub(time);
        let words = reason.split(' ').filter(|word| !word.contains(|it: char| it.is_ascii_digit()));
        if self.reasons.insert(words.collect()) && self.reasons.len() > 1 {
            let extension = (self.limit / 2).saturating_sub(self.remaining).min(self.reserve);
            self.remaining += extension;
            self.reserve = self.reserve.saturating_sub(extension);
        }
    }
}

/// A wait until the node of a host is ready.
pub(crate) struct NodeWait<'a, 'c> {
    pub(crate) context: &'a RunContext<'c>,
    pub(crate) host: &'a mut HostRun,
    pub(crate) user: Option<&'a str>,
    /// The read of the node's readiness.
    pub(crate) read: Read,
    pub(crate) fails_on_crash: bool,
}

impl NodeWait<'_, '_> {
    /// Returns `Ok`, or the reason that the node is not ready.
    pub(crate) async fn run(mut self, limit: Duration) -> Result<Result<(), String>, RemoteError> {
        let (started_at, mut allowance) = (Instant::now(), Allowance::new(limit));
        let mut progress = WaitProgress::start();
        let mut crashes = CrashCounter::of(self.host);
        loop {
            let asked_at = Instant::now();
            if let Read::Ready { timeout_ms, .. } | Read::K3sReady { timeout_ms, .. } =
                &mut self.read
            {
                *timeout_ms =
                    u64::try_from(allowance.remaining.min(INTERVAL).as_millis()).unwrap_or(0);
            }
            let response = self.host.read_uncached(self.context, self.user, self.read.clone());
            let reason = match response.await? {
                Ok(ReadResult::Ready(Ok(()))) => return self.report_warnings().await.map(Ok),
                Ok(ReadResult::Ready(Err(reason))) => reason,
                Ok(_) => return Ok(Err("unexpected response from the host".to_owned())),
                Err(error) => return Ok(Err(error.message)),
            };
            let crash =
                if self.fails_on_crash { self.find_crash(&mut crashes).await? } else { None };
            allowance.spend(asked_at.elapsed().max(INTERVAL / 2), &reason);
            if crash.is_some() || allowance.remaining.is_zero() || self.context.is_interrupted() {
                let seconds = started_at.elapsed().as_secs();
                return Ok(Err(format!("{} (after {seconds} s)", crash.unwrap_or(reason))));
            }
            progress.report(self.context, self.host.name(), &reason);
        }
    }

    /// Reads the state of the components. K3s has none: it ends if one of them does.
    async fn components(&mut self) -> Result<Option<KubernetesView>, RemoteError> {
        let Read::Ready { data_dir, supervisor, .. } = self.read.clone() else { return Ok(None) };
        let read = Read::Cluster { data_dir, supervisor };
        Ok(match self.host.read_uncached(self.context, self.user, read).await? {
            Ok(ReadResult::Cluster(Some(view))) => view.kubernetes,
            _ => None,
        })
    }

    async fn report_warnings(&mut self) -> Result<(), RemoteError> {
        for warning in self.components().await?.iter().flat_map(|view| &view.warnings) {
            self.host.warn_once(self.context, warning);
        }
        Ok(())
    }

    async fn find_crash(
        &mut self,
        crashes: &mut CrashCounter,
    ) -> Result<Option<String>, RemoteError> {
        let components = self.components().await?;
        if let Some(component) = components.as_ref().and_then(KubernetesView::crash_loop) {
            let error = component.last_error.as_deref().unwrap_or("it gave no reason");
            return Ok(Some(format!("{} keeps crashing: {error}", component.name)));
        }
        let name = node_service(self.host);
        let mut reads = vec![Read::Service { name: name.clone() }];
        reads.extend(restart_count_read(self.host, &name));
        let results = self.host.read_all_uncached(self.context, self.user, reads).await?;
        let Some(Ok(ReadResult::Service(service))) = results.first() else { return Ok(None) };
        let restarts = results.iter().flatten().find_map(restart_count);
        Ok(crashes.add(service, restarts).map(|state| format!("the service {name} {state}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the index of the sample of a PID and a restart count that ends the wait.
    fn end_of(samples: &[(Option<u32>, Option<u32>)]) -> Option<usize> {
        let mut crashes = CrashCounter::default();
        samples.iter().position(|&(pid, restarts)| {
            let service = ServiceFacts { starting: true, pid, ..ServiceFacts::default() };
            crashes.add(&service, restarts).is_some()
        })
    }

    #[test]
    fn only_a_new_reason_extends_the_wait_and_only_so_far() {
        let seconds_until_the_end = |reason: fn(usize) -> String| {
            let mut allowance = Allowance::new(Duration::from_secs(100));
            (1..1000).find(|&second| {
                allowance.spend(Duration::from_secs(1), &reason(second));
                allowance.remaining.is_zero()
            })
        };
        assert_eq!(seconds_until_the_end(|second| format!("attempt {second} failed")), Some(100));
        assert_eq!(seconds_until_the_end(|second| "x".repeat(second % 2)), Some(100));
        assert_eq!(seconds_until_the_end(|second| (second < 90).to_string()), Some(140));
        assert_eq!(seconds_until_the_end(|second| "x".repeat(second)), Some(300));
    }

    #[test]
    fn the_second_crash_ends_the_wait() {
        let pids = [Some(1), None, None, Some(2), Some(2), None];
        assert_eq!(end_of(&pids.map(|pid| (pid, None))), Some(5));
        assert_eq!(end_of(&[7, 8, 8, 9].map(|restarts| (None, Some(restarts)))), Some(3));
    }

    #[test]
    fn processes_too_brief_to_be_seen_end_the_wait_on_a_lab_host() {
        let service = ServiceFacts { starting: true, ..ServiceFacts::default() };
        for is_lab in [true, false] {
            let mut crashes = CrashCounter { is_lab, ..CrashCounter::default() };
            assert_eq!((0..10).any(|_| crashes.add(&service, None).is_some()), is_lab);
        }
    }

    #[test]
    fn a_slow_start_and_earlier_crashes_do_not() {
        assert_eq!(end_of(&[(Some(1), Some(9)); 100]), None);
    }
}
