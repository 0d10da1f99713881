//! Checks whether there is a leader, how often it changed, and the likely cause of the changes.
//! `Symptoms` holds the findings of earlier checks, from which the causes are taken.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_core::quorum::quorum;

use super::cluster_facts::{ClusterFacts, HostObservation};
use super::counters::Counters;
use super::limits::{
    COMMIT_GOOD_US, FSYNC_GOOD_US, LEADER_CHANGES_WARNED_PER_HOUR, LEADER_WINDOW_S,
};
use super::store::best_view;
use super::symptoms::{SLOWDOWN_CAUSES, Symptoms};
use super::text::{format_duration, format_ms};

/// Checks the disk latency of running members, using their own metrics.
pub(super) fn check_disk_latency(cluster: &ClusterFacts) -> Vec<Problem> {
    let check_host = |host: &HostObservation| {
        let counters = host.counters.as_ref()?;
        check_write_latency(host, counters).map(|finding| finding.on(&host.name))
    };
    cluster.servers().filter_map(check_host).collect()
}

fn check_write_latency(host: &HostObservation, counters: &Counters) -> Option<Problem> {
    let fsync = counters.fsync.p99_us().filter(|p99| *p99 > FSYNC_GOOD_US);
    let commit = counters.commit.p99_us().filter(|p99| *p99 > COMMIT_GOOD_US);
    let (subject, p99_us, good_us) = match (fsync, commit) {
        (Some(p99), _) => ("its Raft log", p99, FSYNC_GOOD_US),
        (None, Some(p99)) => ("its applied state", p99, COMMIT_GOOD_US),
        (None, None) => return None,
    };
    let message = format!(
        "since its node started, the p99 write latency of {subject} is {}; it should be under {}",
        format_ms(p99_us),
        format_ms(good_us)
    );
    let finding = Problem::warning(Check::DiskSpeed, format!("p99 {}", format_ms(p99_us)), message);
    Some(finding.advise(format!(
        "`iostat -x 1` on {} shows other disk activity; put {} on a dedicated SSD",
        host.name, host.data_dir
    )))
}

/// Checks that there is a leader and that it is stable.
pub(super) fn check(cluster: &ClusterFacts, symptoms: &Symptoms<'_>) -> Vec<Problem> {
    let mut findings = Vec::new();
    findings.extend(check_leader_present(cluster, symptoms));
    findings.extend(check_leader_changes(cluster, symptoms));
    findings
}

/// Detects a healthy majority that has no leader.
fn check_leader_present(cluster: &ClusterFacts, symptoms: &Symptoms<'_>) -> Option<Problem> {
    let view = best_view(cluster).filter(|view| view.leader_id.is_none())?;
    let voters = view.members.iter().filter(|member| member.voter);
    let healthy = voters.clone().filter(|member| member.healthy).count();
    if view.members.is_empty() || healthy < quorum(voters.count()) {
        return None;
    }
    let message =
        format!("there is no leader although a majority responds; {}", causes(cluster, symptoms));
    Some(Problem::failure(Check::Leader, "none", message).advise(Remedy::up()))
}

/// The new leaders that one member has seen. It also counts the same one after each loss of contact.
struct Witness<'a> {
    host: &'a str,
    count: u64,
    uptime_s: u64,
}

impl Witness<'_> {
    fn severity(&self) -> Severity {
        change_rate_severity(self.count, self.uptime_s)
    }
}

/// Blames the cluster for what a majority has seen, and a member for what only it has.
fn check_leader_changes(cluster: &ClusterFacts, symptoms: &Symptoms<'_>) -> Vec<Problem> {
    let mut witnesses: Vec<Witness<'_>> = Vec::new();
    for host in cluster.servers() {
        let Some(counters) = host.counters.as_ref().filter(|it| it.started_unix_s > 0) else {
            continue;
        };
        let uptime_s = cluster.now_unix_s.saturating_sub(counters.started_unix_s).max(1);
        // The first leader that a member sees is no change.
        witnesses.push(Witness {
            host: &host.name,
            count: counters.leader_changes.saturating_sub(1),
            uptime_s,
        });
    }
    witnesses.sort_by_key(|it| std::cmp::Reverse((it.severity(), it.count)));
    let Some(majority) = witnesses.get(witnesses.len() / 2) else { return Vec::new() };
    // Each new leader has a new term.
    let term = best_view(cluster).map(|view| view.term).filter(|term| *term > 0);
    let count = term.map_or(majority.count, |term| majority.count.min(term - 1));
    let time = format_duration(majority.uptime_s);
    let value = format!("{count} changes in {time}");
    if change_rate_severity(count, majority.uptime_s) != Severity::Good {
        let message =
            format!("the leader changed {count} times in {time}; {}", causes(cluster, symptoms));
        let remedy =
            Remedy::manual("remove the cause; `k3sup-rs logs --since 1h` shows each change");
        return vec![Problem::warning(Check::Leader, value, message).advise(remedy)];
    }
    // The others may have started after the changes that an older member remembers.
    let is_cut_off = |it: &&Witness<'_>| {
        change_rate_severity(it.count.saturating_sub(count), it.uptime_s) != Severity::Good
            && it.uptime_s <= 2 * majority.uptime_s
    };
    let losses =
        witnesses.iter().filter(is_cut_off).map(|Witness { host, count: seen, uptime_s }| {
            let losses = seen - count;
            let message = format!(
                "it has lost contact with the leader {losses} times in {}",
                format_duration(*uptime_s)
            );
            let remedy = Remedy::manual(format!("check the network link and the load of {host}"));
            Problem::warning(Check::Leader, format!("{losses} losses"), message)
                .on(host)
                .advise(remedy)
        });
    std::iter::once(Problem::passed(Check::Leader, value)).chain(losses).collect()
}

/// Returns the severity of `count` leader changes within `uptime_s` seconds.
fn change_rate_severity(count: u64, uptime_s: u64) -> Severity {
    let per_hour = LEADER_CHANGES_WARNED_PER_HOUR;
    // Restarts change the leader too, and nothing repairs the past, so this is never bad.
    if count > 2 && count * 3600 > per_hour * uptime_s { Severity::Warning } else { Severity::Good }
}

/// Describes the observable reasons for servers to miss heartbeats.
fn causes(cluster: &ClusterFacts, symptoms: &Symptoms<'_>) -> String {
    let host_cause = |host: &HostObservation| {
        let cause = symptoms.causes_on(&host.name, SLOWDOWN_CAUSES);
        cause.map(|cause| format!("{}: {cause}", host.name))
    };
    let mut causes: Vec<String> = cluster.servers().filter_map(host_cause).collect();
    let restarted = |host: &HostObservation| {
        let counters = host.counters.as_ref().filter(|counters| counters.started_unix_s > 0)?;
        let uptime_s = cluster.now_unix_s.saturating_sub(counters.started_unix_s);
        (uptime_s < LEADER_WINDOW_S).then(|| {
            format!("{}: its node was started {} ago", host.name, format_duration(uptime_s))
        })
    };
    causes.extend(cluster.servers().filter_map(restarted));
    if causes.is_empty() {
        return "no cause is evident now: disks, network, load and restarts are fine".to_owned();
    }
    format!("likely because of {}", causes.join("; "))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::Role;
    use k3sup_rs_protocol::view::{ClusterView, MemberView};

    use super::*;
    use crate::checks::counters::parse;

    const NOW: u64 = 1_800_000_000;

    fn server(name: &str, check_leader_changes: u64, uptime_s: u64) -> HostObservation {
        let counters = Counters {
            leader_changes: check_leader_changes + 1,
            started_unix_s: NOW - uptime_s,
            ..Counters::default()
        };
        HostObservation {
            name: name.to_owned(),
            role: Some(Role::Server),
            counters: Some(counters),
            ..HostObservation::default()
        }
    }

    fn cluster(hosts: Vec<HostObservation>) -> ClusterFacts {
        ClusterFacts { hosts, now_unix_s: NOW, ..ClusterFacts::default() }
    }

    #[test]
    fn leader_changes_are_rated_by_uptime() {
        for (check_leader_changes, uptime_s, expected) in [
            (0, 60, Severity::Good),
            (2, 60, Severity::Good),
            (3, 600, Severity::Warning),
            (4, 900, Severity::Warning),
            (5, 5 * 3600, Severity::Good),
            (6, 5 * 3600, Severity::Warning),
            (100, 100 * 86_400, Severity::Good),
        ] {
            let finding =
                check(&cluster(vec![server("s1", check_leader_changes, uptime_s)]), &Symptoms(&[]));
            assert_eq!(finding.len(), 1);
            assert_eq!(finding[0].severity, expected, "{check_leader_changes} in {uptime_s}");
        }
        assert!(check(&cluster(Vec::new()), &Symptoms(&[])).is_empty());
    }

    #[test]
    fn a_member_that_keeps_losing_contact_is_no_change_of_the_leader() {
        let hosts = vec![server("s1", 0, 3600), server("s2", 0, 3500), server("s3", 8, 3600)];
        let mut findings = check(&cluster(hosts), &Symptoms(&[]));
        findings.retain(|finding| finding.severity != Severity::Good);
        let lines: Vec<String> = findings.iter().map(Problem::line).collect();
        assert_eq!(lines, ["s3: it has lost contact with the leader 8 times in 60 min"]);
    }

    #[test]
    fn the_likely_cause_is_named() {
        let hosts = vec![server("s1", 8, 3600), server("s2", 1, 300), server("s3", 8, 3600)];
        let slow = Problem::warning(Check::DiskSpeed, "", "its disk is slow").on("s3");
        let fine = Problem::passed(Check::Network, "").on("s1");
        let elsewhere = Problem::failure(Check::Ports, "", "a port is taken").on("s1");
        let finding =
            check(&cluster(hosts), &Symptoms(&[slow, fine, elsewhere].map(Into::into))).remove(0);
        assert_eq!(
            finding.message,
            "the leader changed 8 times in 60 min; likely because of s3: its disk is slow; s2: its node \
             was started 5 min ago"
        );
        let finding = check(&cluster(vec![server("s1", 8, 3600)]), &Symptoms(&[])).remove(0);
        assert!(finding.message.contains("no cause is evident now"), "{}", finding.message);
    }

    #[test]
    fn leaderless_majority_is_bad_and_lost_quorum_is_not_reported_here() {
        let of = |healthy: [bool; 3]| {
            let member = |healthy| MemberView { voter: true, healthy, ..MemberView::default() };
            let view =
                ClusterView { members: healthy.map(member).to_vec(), ..ClusterView::default() };
            let host = HostObservation {
                role: Some(Role::Server),
                view: Some(view),
                ..HostObservation::default()
            };
            check(&cluster(vec![host]), &Symptoms(&[]))
        };
        assert_eq!(of([true, true, false])[0].value, "none");
        assert!(of([true, false, false]).is_empty());
    }

    #[test]
    fn slow_log_is_detected_from_metrics() {
        let of = |family: &str, under: &str, count: u64| {
            let text =
                format!("{family}_bucket{{le=\"{under}\"}} {count}\n{family}_count {count}\n");
            let host = HostObservation { counters: Some(parse(&text)), ..server("s1", 0, 60) };
            check_disk_latency(&cluster(vec![host])).first().map(|finding| finding.severity)
        };
        let (fsync, commit) =
            ("etcd_disk_wal_fsync_duration_seconds", "etcd_disk_backend_commit_duration_seconds");
        for (family, under, count, expected) in [
            (fsync, "0.008", 1000, None),
            (fsync, "0.016", 1000, Some(Severity::Warning)),
            (fsync, "0.064", 1000, Some(Severity::Warning)),
            (fsync, "0.064", 50, None),
            (commit, "0.016", 1000, None),
            (commit, "0.064", 1000, Some(Severity::Warning)),
        ] {
            assert_eq!(of(family, under, count), expected, "{family} {under} {count}");
        }
    }
}
