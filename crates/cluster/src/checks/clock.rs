//! Checks the clock skew between hosts.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};

use super::cluster_facts::ClusterFacts;
use super::limits::{SKEW_REFUSED_MS, SKEW_WARNED_MS};

/// Returns one finding for each host whose clock was read. The reference is the median, not the
/// control node's clock, so one wrong clock does not make all others look wrong. Skew above
/// `SKEW_WARNED_MS` is a warning, and skew above `SKEW_REFUSED_MS` is a failure that the user can
/// override (`forceable`).
pub(super) fn check(cluster: &ClusterFacts) -> Vec<Problem> {
    let clocks = cluster.hosts.iter().filter_map(|host| Some((host, host.clock?)));
    let mut sorted: Vec<i64> = clocks.clone().map(|(_, clock)| clock.ahead_ms).collect();
    sorted.sort_unstable();
    // With an even count, use the earlier middle value: there is no way to tell which of two clocks
    // is right.
    let Some(median) = sorted.get(sorted.len().saturating_sub(1) / 2).copied() else {
        return Vec::new();
    };
    let max_error_ms = clocks.clone().map(|(_, clock)| clock.error_ms).max().unwrap_or(0);
    clocks
        .map(|(host, clock)| classify_skew(clock.ahead_ms - median, max_error_ms).on(&host.name))
        .collect()
}

fn classify_skew(offset_ms: i64, error_ms: u64) -> Problem {
    let skew_ms = offset_ms.unsigned_abs();
    // Do not count the measurement's round-trip uncertainty as skew.
    let certain_skew_ms = skew_ms.saturating_sub(error_ms);
    let sign = if offset_ms < 0 { '-' } else { '+' };
    let value = format!("{sign}{}.{} s", skew_ms / 1000, skew_ms % 1000 / 100);
    if certain_skew_ms <= SKEW_WARNED_MS {
        return Problem::passed(Check::Clock, value);
    }
    let direction = if offset_ms < 0 { "behind" } else { "ahead of" };
    let message = format!(
        "its clock is {}.{} s {direction} the median",
        skew_ms / 1000,
        skew_ms % 1000 / 100
    );
    let action = Remedy::manual(
        "synchronize the clock with a time server: `timedatectl set-ntp true`, or \
         `chronyc makestep`",
    );
    if certain_skew_ms <= SKEW_REFUSED_MS {
        return Problem::warning(Check::Clock, value, message).advise(action);
    }
    Problem::failure(Check::Clock, value, message).forceable().advise(action)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity::{self, Bad, Good, Warning};

    use super::*;

    use crate::checks::cluster_facts::{ClockOffset, HostObservation};

    fn severities(ahead_ms: &[i64], error_ms: u64) -> Vec<Severity> {
        let host = |(number, ahead_ms): (usize, &i64)| HostObservation {
            name: format!("s{number}"),
            clock: Some(ClockOffset { ahead_ms: *ahead_ms, error_ms }),
            ..HostObservation::default()
        };
        let hosts = ahead_ms.iter().enumerate().map(host).collect();
        let findings = check(&ClusterFacts { hosts, ..ClusterFacts::default() });
        findings.into_iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn clocks_are_judged_by_the_median() {
        for (ahead_ms, expected) in [
            (vec![], vec![]),
            (vec![90_000], vec![Good]),
            (vec![0, 10, -10], vec![Good, Good, Good]),
            (vec![0, 3_000, -3_000], vec![Good, Good, Good]),
            (vec![0, 3_001, 30_000], vec![Warning, Good, Warning]),
            (vec![0, 0, 31_000], vec![Good, Good, Bad]),
            // The control node's clock is the wrong one.
            (vec![3_600_000, 3_600_010, 3_600_020], vec![Good, Good, Good]),
            (vec![0, 40_000], vec![Good, Bad]),
            (vec![0, -40_000, 10], vec![Good, Bad, Good]),
        ] {
            assert_eq!(severities(&ahead_ms, 0), expected, "{ahead_ms:?}");
        }
    }

    #[test]
    fn round_trip_time_does_not_count_as_skew() {
        assert_eq!(severities(&[0, 0, 31_000], 1_500), [Good, Good, Warning]);
        let seen = ClockOffset::new(1_000_500, 1_000_000, 1_000_200);
        assert_eq!(seen, ClockOffset { ahead_ms: 400, error_ms: 100 });
        assert_eq!(ClockOffset::new(0, 5_000, 5_000).ahead_ms, -5_000);
    }

    #[test]
    fn message_includes_the_skew() {
        let found = classify_skew(-31_400, 0);
        assert_eq!(found.value, "-31.4 s");
        assert_eq!(found.message, "its clock is 31.4 s behind the median");
        assert!(found.stops(false) && !found.stops(true));
    }
}
