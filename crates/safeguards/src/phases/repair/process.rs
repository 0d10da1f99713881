//! Observes the process and the binary of a node's service.

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_protocol::{CommandSpec, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::decision::ProcessState;

const COMMAND_TIMEOUT_MS: u64 = 30_000;

/// The unit of the times in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: u64 = 100;

fn command_read(argv: &[&str]) -> Read {
    let argv = argv.iter().map(ToString::to_string).collect();
    Read::Command(CommandSpec { argv, timeout_ms: COMMAND_TIMEOUT_MS, ..CommandSpec::default() })
}

fn text_of(result: &ReadResult) -> Option<&str> {
    match result {
        ReadResult::Output(output) if output.status == 0 => str::from_utf8(&output.stdout).ok(),
        _ => None,
    }
}

/// Returns the read for [`restart_count`], if the service manager of `host` counts restarts.
pub(crate) fn restart_count_read(host: &HostRun, service: &str) -> Option<Read> {
    Some(match host.facts()?.service_manager.as_str() {
        "systemd" => command_read(&["systemctl", "show", "-p", "NRestarts", "--value", service]),
        "openrc" => command_read(&["cat", &format!("/run/openrc/options/{service}/start_count")]),
        _ => return None,
    })
}

/// Returns how often the service manager has restarted a service after it ended.
pub(crate) fn restart_count(result: &ReadResult) -> Option<u32> {
    text_of(result)?.trim().parse().ok()
}

/// Returns the read for [`process_state`]. The start of `cat` itself gives the current time, which
/// `/proc/uptime` does not in a container.
pub(crate) fn process_read(pid: u32) -> Read {
    command_read(&["cat", &format!("/proc/{pid}/stat"), "/proc/self/stat"])
}

/// Returns whether the result of a [`process_read`] shows a suspended process.
pub(crate) fn is_frozen(result: &ReadResult) -> bool {
    process_state(result).is_some_and(|it| it.is_frozen)
}

/// Returns the seconds since the start of the process of a [`process_read`].
pub(crate) fn process_age_s(result: &ReadResult) -> Option<u64> {
    process_state(result).map(|it| it.age_s)
}

pub(super) fn process_state(result: &ReadResult) -> Option<ProcessState> {
    parse_process(text_of(result)?)
}

/// Parses the fields 3 (state) and 22 (start time) of `proc_pid_stat(5)`.
fn parse_process(text: &str) -> Option<ProcessState> {
    let mut processes = text.lines().filter_map(|line| {
        let mut fields = line.rsplit_once(") ")?.1.split(' ');
        Some((fields.next()?, fields.nth(18)?.parse::<u64>().ok()?))
    });
    let ((state, start), (_, now)) = (processes.next()?, processes.next()?);
    let age_s = now.saturating_sub(start) / TICKS_PER_SECOND;
    Some(ProcessState { is_frozen: state == "T", age_s, restarts: 0 })
}

pub(super) fn version_read(binary: &str) -> Read {
    command_read(&[binary, "--version"])
}

/// Returns the version of a binary, unless it is missing or damaged.
pub(super) fn binary_version(result: &ReadResult) -> Option<Version> {
    text_of(result)?.split_whitespace().find_map(Version::parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_and_the_age_follow_the_name_of_the_process() {
        let text = "7 (k3s) S x) T 1 7 7 0 -1 4194304 82 0 0 0 0 0 0 0 20 0 1 0 1000 2654208 222\n\
                    9 (cat) R 8 9 8 0 -1 4194304 82 0 0 0 0 0 0 0 20 0 1 0 5250 2654208 222\n";
        let process = parse_process(text).unwrap();
        assert_eq!((process.is_frozen, process.age_s), (true, 42));
    }
}
