//! Renders the load of hosts as a table. Performs no I/O.

use k3sup_rs_ops::units::{age, bytes};
use k3sup_rs_terminal::table::{render, table};
use serde::Serialize;

/// The load of a host. The metrics are `None` if the host did not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HostLoad {
    /// The host.
    pub(crate) host: String,
    /// The one-minute load average, in thousandths.
    pub(crate) load_milli: Option<u64>,
    /// The memory available without swapping, in bytes.
    pub(crate) memory_available_bytes: Option<u64>,
    /// The uptime, in seconds.
    pub(crate) uptime_s: Option<u64>,
    /// The reason why the metrics are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
}

impl HostLoad {
    /// Creates the entry for a host that did not respond.
    pub(crate) fn unknown(host: &str, reason: &str) -> Self {
        // The host name has its own column.
        let reason = reason.trim_prefix(&format!("{host}: "));
        Self {
            host: host.to_owned(),
            load_milli: None,
            memory_available_bytes: None,
            uptime_s: None,
            why: Some(reason.lines().next().unwrap_or_default().to_owned()),
        }
    }
}

/// Renders a table with one row per host.
pub(crate) fn loads(hosts: &[HostLoad]) -> String {
    let mut rows = table(["HOST", "LOAD", "MEMORY FREE", "UP", ""]);
    let dash = || "-".to_owned();
    for host in hosts {
        rows.add_row([
            host.host.clone(),
            host.load_milli
                .map_or_else(dash, |load| format!("{}.{:02}", load / 1000, load % 1000 / 10)),
            host.memory_available_bytes.map_or_else(dash, bytes),
            host.uptime_s.map_or_else(dash, age),
            host.why.clone().unwrap_or_default(),
        ]);
    }
    render(&mut rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_host_shows_the_reason() {
        let known = HostLoad {
            host: "a".into(),
            load_milli: Some(1250),
            memory_available_bytes: Some(3 << 30),
            uptime_s: Some(7300),
            why: None,
        };
        let text = loads(&[known, HostLoad::unknown("b", "b: no route\nmore")]);
        assert_eq!(
            text,
            "HOST   LOAD   MEMORY FREE   UP\na      1.25   3.0 GiB       2h\nb      -      -             -    no route"
        );
    }
}
