//! Measures the wall-clock time of a run, and the CPU time of all processes involved.

use std::fs;
use std::time::{Duration, Instant};

/// The duration of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunDuration {
    pub(crate) wall: Duration,
    /// The CPU time of the tool, its children and the hosts, or `None` without CPU accounting.
    pub(crate) cpu: Option<Duration>,
}

/// A running measurement.
pub(crate) struct Stopwatch {
    started_at: Instant,
    cpu: Option<Duration>,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self { started_at: Instant::now(), cpu: cpu() }
    }

    pub(crate) fn stop(&self) -> RunDuration {
        let wall = self.started_at.elapsed();
        let cpu = cpu().zip(self.cpu).map(|(now, before)| now.saturating_sub(before));
        RunDuration { wall, cpu }
    }
}

/// Returns the CPU time of this process's cgroup, which includes the hosts. Returns `None` in the
/// root cgroup, which would count unrelated processes.
fn cpu() -> Option<Duration> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    own.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        if path == "/" || !controllers.split(',').any(|name| name == "cpuacct") {
            return None;
        }
        let usage = format!("/sys/fs/cgroup/{controllers}{path}/cpuacct.usage");
        fs::read_to_string(usage).ok()?.trim().parse().ok().map(Duration::from_nanos)
    })
}
