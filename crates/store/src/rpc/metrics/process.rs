//! Process metrics under the standard Prometheus client names. They are read from `/proc`
//! (proc(5)), because the library's own collector needs four more crates.

use std::fs;

use prometheus::{IntCounter, IntGauge, Registry};
use rustix::process::{Resource, getrlimit};

use super::{counter, gauge};

/// The clock ticks per second that Linux reports to user space (`USER_HZ`).
const TICKS_PER_SECOND: i64 = 100;

/// Reads a value, or returns `None` if the system does not provide it.
type GaugeReader = fn() -> Option<i64>;

const GAUGES: [(&str, &str, GaugeReader); 6] = [
    ("process_open_fds", "Number of open file descriptors.", || {
        fs::read_dir("/proc/self/fd").ok()?.count().try_into().ok()
    }),
    ("process_max_fds", "Maximum number of open file descriptors.", || {
        getrlimit(Resource::Nofile).current?.try_into().ok()
    }),
    ("process_virtual_memory_bytes", "Virtual memory size in bytes.", || read_stat_field(23)),
    ("process_resident_memory_bytes", "Resident memory size in bytes.", || {
        Some(read_named_value("/proc/self/status", "VmRSS:")? * 1024)
    }),
    (
        "process_start_time_seconds",
        "Start time of the process since unix epoch in seconds.",
        || Some(read_named_value("/proc/stat", "btime")? + read_stat_field(22)? / TICKS_PER_SECOND),
    ),
    ("process_threads", "Number of OS threads in the process.", || read_stat_field(20)),
];

/// The metrics of this process.
pub(super) struct ProcessMetrics {
    cpu: parking_lot::Mutex<IntCounter>,
    gauges: Vec<(IntGauge, GaugeReader)>,
}

impl ProcessMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let help = "Total user and system CPU time spent in seconds.";
        let gauges = GAUGES.map(|(name, help, read)| Ok((gauge(registry, name, help)?, read)));
        Ok(Self {
            cpu: counter(registry, "process_cpu_seconds_total", help)?.into(),
            gauges: gauges.into_iter().collect::<prometheus::Result<_>>()?,
        })
    }

    /// Refreshes all values. Fields 14 and 15 of `/proc/self/stat` are the user and system CPU time
    /// in clock ticks.
    pub(super) fn refresh(&self) {
        for (gauge, read) in &self.gauges {
            gauge.set(read().unwrap_or(0));
        }
        let cpu = self.cpu.lock();
        let seconds =
            [14, 15].into_iter().filter_map(read_stat_field).sum::<i64>() / TICKS_PER_SECOND;
        cpu.inc_by(seconds.unsigned_abs().saturating_sub(cpu.get()));
    }
}

/// Reads a field of `/proc/self/stat` by its number in proc(5). Field 2 is a name and may contain
/// spaces.
fn read_stat_field(field: usize) -> Option<i64> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    text.rsplit_once(')')?.1.split_whitespace().nth(field.checked_sub(3)?)?.parse().ok()
}

/// Reads the number that follows `name` at the start of a line in a file.
fn read_named_value(path: &str, name: &str) -> Option<i64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn process_gauges_have_plausible_values() {
        let [open, max_fds, virtual_bytes, resident, started, threads] =
            GAUGES.map(|(_, _, read)| read().unwrap());
        assert!((3..=max_fds).contains(&open), "{open} of {max_fds}");
        assert!((1 << 20..virtual_bytes).contains(&resident), "{resident} of {virtual_bytes}");
        let age = time::OffsetDateTime::now_utc().unix_timestamp() - started;
        assert!((-2..86_400).contains(&age), "{age}");
        assert!((1..10_000).contains(&threads), "{threads}");
    }
}
