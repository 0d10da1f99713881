//! Computes the results of a failure drill from the times of acknowledged writes and injected
//! failures. Performs no I/O. Times are milliseconds since the start of the drill.

use serde::Serialize;

/// The kind of failure that was injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DrillFailureKind {
    /// A server was stopped gracefully, as for maintenance.
    Stopped,
    /// A server was killed.
    Killed,
    /// A load balancer was stopped.
    LoadBalancer,
    /// A majority of the servers was stopped at once.
    QuorumLost,
}

/// The timestamp of an event that never happened because the drill was interrupted.
pub const NEVER_MS: u64 = u64::MAX;

/// An injected failure and its timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedFailure {
    /// The kind of failure.
    pub kind: DrillFailureKind,
    /// The affected hosts.
    pub hosts: Vec<String>,
    /// The time at which the injection started.
    pub from_ms: u64,
    /// The time from which the failure was fully in effect.
    pub complete_ms: u64,
    /// The time at which recovery started.
    pub mending_ms: u64,
    /// The time at which recovery finished.
    pub to_ms: u64,
}

/// The observations of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrillClientLog {
    /// Whether the client connects through the load balancers.
    pub balanced: bool,
    /// The times at which writes were acknowledged, in ascending order.
    pub acknowledged_ms: Vec<u64>,
    /// The times at which attempts failed, in ascending order.
    pub failed_ms: Vec<u64>,
}

/// A row of the drill's result table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DrillRow {
    /// The kind of failure.
    pub failure: DrillFailureKind,
    /// The affected hosts.
    pub hosts: Vec<String>,
    /// Whether an affected host was the leader when the failure started.
    pub led: bool,
    /// The longest time that any client went without an acknowledged write. `None` if no client
    /// observed the failure.
    pub outage_ms: Option<u64>,
    /// The time that recovery took; `None` if it did not finish.
    pub back_ms: Option<u64>,
    /// The number of writes acknowledged between the start and the end of the failure.
    pub writes: usize,
    /// The number of attempts that failed and were retried.
    pub retried: usize,
    /// The number of writes acknowledged while the failure was fully in effect.
    pub during: usize,
}

/// Evaluates one failure from the clients' observations. `leaders` lists each leader's name with
/// the time at which it was first seen, in ascending order.
pub fn evaluate_failure(
    failure: &InjectedFailure,
    clients: &[DrillClientLog],
    leaders: &[(u64, String)],
) -> DrillRow {
    let balanced = failure.kind == DrillFailureKind::LoadBalancer;
    let relevant_clients = || clients.iter().filter(|client| client.balanced || !balanced);
    let within = |times: &[u64], from: u64, to: u64| {
        times.iter().filter(|time_ms| (from..=to).contains(*time_ms)).count()
    };
    let count_between = |select_times: fn(&DrillClientLog) -> &[u64], from, to| {
        relevant_clients().map(|client| within(select_times(client), from, to)).sum()
    };
    let last =
        clients.iter().flat_map(|client| [client.acknowledged_ms.last(), client.failed_ms.last()]);
    let last = last.flatten().max().copied().unwrap_or(failure.from_ms);
    // An unfinished failure is evaluated up to the last observation.
    let has_ended = failure.to_ms != NEVER_MS;
    let to_ms = if has_ended { failure.to_ms } else { last.max(failure.from_ms) };
    let leader = leaders.iter().rev().find(|(time_ms, _)| *time_ms <= failure.from_ms);
    DrillRow {
        failure: failure.kind,
        hosts: failure.hosts.clone(),
        led: leader.is_some_and(|(_, name)| failure.hosts.contains(name)),
        outage_ms: relevant_clients()
            .map(|client| longest_gap(&client.acknowledged_ms, failure.from_ms, to_ms))
            .max(),
        back_ms: has_ended.then(|| failure.to_ms.saturating_sub(failure.mending_ms)),
        writes: count_between(|client| &client.acknowledged_ms, failure.from_ms, to_ms),
        retried: count_between(|client| &client.failed_ms, failure.from_ms, to_ms),
        during: count_between(
            |client| &client.acknowledged_ms,
            failure.complete_ms,
            failure.mending_ms,
        ),
    }
}

/// Returns the longest gap between `times` that overlaps `from..to`.
fn longest_gap(times: &[u64], from: u64, to: u64) -> u64 {
    let before = times.iter().rev().find(|time_ms| **time_ms < from).copied().unwrap_or(from);
    let mut last = before;
    let mut longest = 0;
    for time_ms in times.iter().copied().filter(|time_ms| *time_ms >= from) {
        longest = longest.max(time_ms.saturating_sub(last));
        last = time_ms;
        if time_ms > to {
            return longest;
        }
    }
    longest.max(to.saturating_sub(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(kind: DrillFailureKind) -> InjectedFailure {
        let hosts = vec!["server1".to_owned()];
        InjectedFailure { kind, hosts, from_ms: 100, complete_ms: 120, mending_ms: 300, to_ms: 400 }
    }

    #[test]
    fn the_worst_client_counts_and_gaps_may_begin_before_and_end_after() {
        let seen = |acknowledged: &[u64]| DrillClientLog {
            acknowledged_ms: acknowledged.to_vec(),
            failed_ms: vec![130],
            ..DrillClientLog::default()
        };
        let clients = [seen(&[10, 90, 110, 200, 310, 390, 410]), seen(&[95, 350, 420])];
        let leaders = [(0, "server1".to_owned()), (150, "server2".to_owned())];
        let row = evaluate_failure(&failure(DrillFailureKind::Killed), &clients, &leaders);
        assert_eq!((row.outage_ms, row.writes, row.retried, row.during), (Some(255), 5, 2, 1));
        assert_eq!((row.led, row.back_ms), (true, Some(100)));
        assert_eq!(longest_gap(&[10], 100, 400), 390);
        assert_eq!(longest_gap(&[], 100, 400), 300);
        assert_eq!(longest_gap(&[99, 500], 100, 400), 401);
    }

    #[test]
    fn load_balancer_failure_counts_only_balanced_clients() {
        let direct = DrillClientLog { acknowledged_ms: vec![90, 410], ..DrillClientLog::default() };
        let through = DrillClientLog {
            acknowledged_ms: vec![95, 200, 390],
            balanced: true,
            ..direct.clone()
        };
        let row =
            evaluate_failure(&failure(DrillFailureKind::LoadBalancer), &[direct, through], &[]);
        assert_eq!((row.outage_ms, row.writes, row.led), (Some(190), 2, false));
    }

    #[test]
    fn handles_unobserved_and_unfinished_failures() {
        let direct = DrillClientLog { acknowledged_ms: vec![90, 350], ..DrillClientLog::default() };
        let clients = [direct];
        assert_eq!(
            evaluate_failure(&failure(DrillFailureKind::LoadBalancer), &clients, &[]).outage_ms,
            None
        );
        let cut = InjectedFailure { to_ms: NEVER_MS, ..failure(DrillFailureKind::Killed) };
        let cut = evaluate_failure(&cut, &clients, &[]);
        assert_eq!((cut.outage_ms, cut.back_ms, cut.writes), (Some(260), None, 1));
    }
}
