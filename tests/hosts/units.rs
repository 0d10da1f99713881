//! The start and stop times of services, from systemd. All hosts of a test share one monotonic
//! clock.

use crate::fleet::Fleet;

/// The state of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unit {
    /// The PID of the main process.
    pub pid: u64,
    /// The time of the last stop, in microseconds, or 0 if there was none.
    pub stopped: u64,
    /// The time at which the service last became ready.
    pub ready: u64,
}

impl Unit {
    /// Queries systemd for a host's service, which must be running.
    #[track_caller]
    pub fn of(fleet: &Fleet, host: &str, unit: &str) -> Self {
        let names = "MainPID,ActiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic";
        let properties = fleet.on(host, &format!("systemctl show {unit} -p ActiveState,{names}"));
        assert!(properties.contains("ActiveState=active"), "{host}: {properties}");
        let value = |name: &str| {
            let line =
                properties.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            line.and_then(|value| value.parse().ok())
                .unwrap_or_else(|| panic!("{name}: {properties}"))
        };
        Self {
            pid: value("MainPID"),
            stopped: value("ActiveExitTimestampMonotonic"),
            ready: value("ActiveEnterTimestampMonotonic"),
        }
    }
}
