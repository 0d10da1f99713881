//! Computes the results of a failure drill from the times of acknowledged writes and injected
//! failures. Performs no I/O. Times are milliseconds since the start of the drill.

use serde::Serialize;

/// The kind of failure that was injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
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
pub const UNENDED: u64 = u64::MAX;

/// An injected failure and its timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The kind of failure.
    pub kind: Kind,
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
pub struct Seen {
    /// Whether the client connects through the load balancers.
    pub balanced: bool,
    /// The times at which writes were acknowledged, in ascending order.
    pub acknowledged_ms: Vec<u64>,
    /// The times at which attempts failed, in ascending order.
    pub failed_ms: Vec<u64>,
}

/// A row of the drill's result table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Row {
    /// The kind of failure.
    pub failure: Kind,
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
pub fn row(failure: &Failure, clients: &[Seen], leaders: &[(u64, String)]) -> Row {
    let balanced = failure.kind == Kind::LoadBalancer;
    let counted = || clients.iter().filter(|client| client.balanced || !balanced);
    let within = |times: &[u64], from: u64, to: u64| {
        times.iter().filter(|at| (from..=to).contains(*at)).count()
    };
    let of = |which: fn(&Seen) -> &[u64], from, to| {
        counted().map(|client| within(which(client), from, to)).sum()
    };
    let last =
        clients.iter().flat_map(|client| [client.acknowledged_ms.last(), client.failed_ms.last()]);
    let last = last.flatten().max().copied().unwrap_or(failure.from_ms);
    // An unfinished failure is evaluated up to the last observation.
    let ended = failure.to_ms != UNENDED;
    let to_ms = if ended { failure.to_ms } else { last.max(failure.from_ms) };
    let leader = leaders.iter().rev().find(|(at, _)| *at <= failure.from_ms);
    Row {
        failure: failure.kind,
        hosts: failure.hosts.clone(),
        led: leader.is_some_and(|(_, name)| failure.hosts.contains(name)),
        outage_ms: counted()
            .map(|client| longest_gap(&client.acknowledged_ms, failure.from_ms, to_ms))
            .max(),
        back_ms: ended.then(|| failure.to_ms.saturating_sub(failure.mending_ms)),
        writes: of(|client| &client.acknowledged_ms, failure.from_ms, to_ms),
        retried: of(|client| &client.failed_ms, failure.from_ms, to_ms),
        during: of(|client| &client.acknowledged_ms, failure.complete_ms, failure.mending_ms),
    }
}

/// Returns the longest gap between `times` that overlaps `from..to`.
fn longest_gap(times: &[u64], from: u64, to: u64) -> u64 {
    let before = times.iter().rev().find(|at| **at < from).copied().unwrap_or(from);
    let mut last = before;
    let mut longest = 0;
    for at in times.iter().copied().filter(|at| *at >= from) {
        longest = longest.max(at.saturating_sub(last));
        last = at;
        if at > to {
            return longest;
        }
    }
    longest.max(to.saturating_sub(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(kind: Kind) -> Failure {
        let hosts = vec!["server1".to_owned()];
        Failure { kind, hosts, from_ms: 100, complete_ms: 120, mending_ms: 300, to_ms: 400 }
    }

    #[test]
    fn the_worst_client_counts_and_gaps_may_begin_before_and_end_after() {
        let seen = |acknowledged: &[u64]| Seen {
            acknowledged_ms: acknowledged.to_vec(),
            failed_ms: vec![130],
            ..Seen::default()
        };
        let clients = [seen(&[10, 90, 110, 200, 310, 390, 410]), seen(&[95, 350, 420])];
        let leaders = [(0, "server1".to_owned()), (150, "server2".to_owned())];
        let row = row(&failure(Kind::Killed), &clients, &leaders);
        assert_eq!((row.outage_ms, row.writes, row.retried, row.during), (Some(255), 5, 2, 1));
        assert_eq!((row.led, row.back_ms), (true, Some(100)));
        assert_eq!(longest_gap(&[10], 100, 400), 390);
        assert_eq!(longest_gap(&[], 100, 400), 300);
        assert_eq!(longest_gap(&[99, 500], 100, 400), 401);
    }

    #[test]
    fn a_load_balancer_is_judged_by_those_who_come_through_one() {
        let direct = Seen { acknowledged_ms: vec![90, 410], ..Seen::default() };
        let through =
            Seen { acknowledged_ms: vec![95, 200, 390], balanced: true, ..direct.clone() };
        let row = row(&failure(Kind::LoadBalancer), &[direct, through], &[]);
        assert_eq!((row.outage_ms, row.writes, row.led), (Some(190), 2, false));
    }

    #[test]
    fn what_nobody_saw_has_no_outage_and_what_did_not_end_is_judged_as_far_as_one_looked() {
        let direct = Seen { acknowledged_ms: vec![90, 350], ..Seen::default() };
        let clients = [direct];
        assert_eq!(row(&failure(Kind::LoadBalancer), &clients, &[]).outage_ms, None);
        let cut = Failure { to_ms: UNENDED, ..failure(Kind::Killed) };
        let cut = row(&cut, &clients, &[]);
        assert_eq!((cut.outage_ms, cut.back_ms, cut.writes), (Some(260), None, 1));
    }
}
