use k3sup_rs_protocol::ServiceFacts;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::{DiskView, NodeView};

use super::*;
use crate::checks::counters::Counters;

const NOW: u64 = 1_800_000_000;

fn member(node: &str, healthy: bool) -> MemberView {
    MemberView {
        id: format!("{node}id"),
        name: format!("{node}-01234567"),
        voter: true,
        healthy,
        ..MemberView::default()
    }
}

fn view(members: Vec<MemberView>) -> ClusterView {
    ClusterView { leader_id: Some("s1id".to_owned()), members, ..ClusterView::default() }
}

fn server(name: &str) -> HostObservation {
    let disk = Some(DiskView::default());
    HostObservation {
        name: name.to_owned(),
        role: Some(Role::Server),
        disk,
        ..HostObservation::default()
    }
}

/// Returns servers s1, s2 and s3, of which the first reports `view`.
fn cluster_facts(view: Option<ClusterView>) -> ClusterFacts {
    let mut hosts = ["s1", "s2", "s3"].map(server).to_vec();
    hosts[0].view = view;
    ClusterFacts { hosts, now_unix_s: NOW, ..ClusterFacts::default() }
}

fn found(cluster_facts: &ClusterFacts, check: Check) -> Vec<Problem> {
    let all = super::check(cluster_facts, &Symptoms(&[])).into_iter();
    all.filter(|found| found.check == check).collect()
}

#[test]
fn quorum_is_counted_in_healthy_voters() {
    for (healthy, expected, expected_text) in [
        (vec![true], Severity::Good, ""),
        (vec![true, true, true], Severity::Good, ""),
        (vec![true, true, false], Severity::Warning, "2 of 3 voters are healthy, 2 are needed"),
        (vec![true, true], Severity::Warning, "2 of 2 voters are healthy, 2 are needed"),
        (vec![true, false, false], Severity::Bad, "the quorum is lost: 1 of 3"),
        (vec![true, true, true, false, false], Severity::Warning, "3 of 5"),
    ] {
        let members = healthy.iter().enumerate().map(|(n, up)| member(&format!("s{}", n + 1), *up));
        let found = found(&cluster_facts(Some(view(members.collect()))), Check::Quorum).remove(0);
        assert_eq!(found.severity, expected, "{healthy:?}");
        assert!(found.message.contains(expected_text), "{}", found.message);
    }
}

#[test]
fn no_response_means_a_lost_or_missing_cluster() {
    let mut cluster_facts = cluster_facts(None);
    assert_eq!(found(&cluster_facts, Check::Quorum)[0].severity, Severity::Bad);
    cluster_facts.hosts.iter_mut().for_each(|host| host.disk = None);
    assert_eq!(found(&cluster_facts, Check::Quorum)[0].severity, Severity::Unknown);
    cluster_facts.hosts[1].lost = Some("down".to_owned());
    assert_eq!(found(&cluster_facts, Check::Quorum)[0].severity, Severity::Bad);
    cluster_facts.hosts.iter_mut().for_each(|host| host.lost = Some("wrong key".to_owned()));
    assert!(found(&cluster_facts, Check::Quorum)[0].message.ends_with("is not known"));
    // An external datastore has no members to count.
    cluster_facts.hosts[0].view = Some(view(Vec::new()));
    assert!(found(&cluster_facts, Check::Quorum).is_empty());
}

#[test]
fn down_member_is_reported_with_its_cause() {
    let members = vec![member("s1", true), member("s2", false), member("gone", true)];
    let mut cluster_facts = cluster_facts(Some(view(members.clone())));
    let message = |cluster_facts: &ClusterFacts| {
        let found = found(cluster_facts, Check::Members).into_iter();
        let down: Vec<Problem> = found.filter(|found| found.value == "down").collect();
        assert_eq!(down.len(), 1);
        (down[0].host().map(str::to_owned), down[0].message.clone())
    };
    cluster_facts.hosts[1].lost = Some("no route to host".to_owned());
    assert_eq!(
        message(&cluster_facts),
        (
            Some("s2".to_owned()),
            "its member s2-01234567 is down: its host cannot be reached: no route to host"
                .to_owned()
        )
    );
    cluster_facts.hosts[1].lost_hint = Some("give a password".to_owned());
    assert!(
        found(&cluster_facts, Check::Members)
            .iter()
            .any(|found| found.remedy.to_string().ends_with("give a password"))
    );
    cluster_facts.hosts[1].lost = None;
    cluster_facts.hosts[1].service =
        Some(ServiceFacts { exists: true, failed: true, ..ServiceFacts::default() });
    cluster_facts.hosts[1].last_words = Some("error: no space left on device".to_owned());
    let (_, text) = message(&cluster_facts);
    assert!(
        text.ends_with("its service failed; it last failed with: error: no space left on device"),
        "{text}"
    );
    cluster_facts.hosts[1].view = Some(view(members));
    assert!(message(&cluster_facts).1.ends_with("the other members cannot reach it"));
    let mut unknown_member = member("gone", false);
    unknown_member.id = "abc".to_owned();
    cluster_facts.hosts[0].view = Some(view(vec![member("s1", true), unknown_member]));
    let (host, text) = message(&cluster_facts);
    assert_eq!(host, None);
    assert!(text.ends_with("its host is not in the inventory"), "{text}");
}

#[test]
fn learners_are_stuck_when_they_are_silent_or_old() {
    let of = |healthy, age_s: u64| {
        let learner = MemberView { voter: false, lag: Some(12), ..member("s2", healthy) };
        let mut view = view(vec![member("s1", true), learner]);
        let created_unix_s = NOW - age_s;
        view.nodes =
            vec![NodeView { name: "s2".to_owned(), created_unix_s, ..NodeView::default() }];
        found(&cluster_facts(Some(view)), Check::Learners).remove(0)
    };
    assert_eq!(of(true, 10).severity, Severity::Good);
    let old = of(true, 600);
    assert_eq!(old.severity, Severity::Bad);
    assert_eq!(
        old.message,
        "its member s2-01234567 is still a learner, 12 entries behind, 10 min after its \
             node registered"
    );
    assert!(of(false, 10).message.contains("does not respond"));
}

#[test]
fn lag_is_judged_by_etcds_limits_with_its_cause() {
    for (lag, expected) in [
        (0, Severity::Good),
        (999, Severity::Good),
        (1_000, Severity::Warning),
        (5_000, Severity::Bad),
    ] {
        let behind = MemberView { lag: Some(lag), ..member("s2", true) };
        let found = found(&cluster_facts(Some(view(vec![behind]))), Check::Lag).remove(0);
        assert_eq!(found.severity, expected, "{lag}");
    }
    let slow = Problem::warning(Check::DiskSpeed, "", "its disk is slow").on("s2");
    let found = check_lag("s2", 2_000, &Symptoms(&[slow]));
    assert_eq!(found.message, "its member is 2000 entries behind; likely because its disk is slow");
}

#[test]
fn alarms_are_reported_once_with_an_action() {
    let mut seen = view(vec![member("s1", true)]);
    seen.alarms = vec!["NOSPACE on member 1f".to_owned()];
    let mut cluster_facts = cluster_facts(Some(seen.clone()));
    cluster_facts.hosts[1].view = Some(seen);
    cluster_facts.hosts[1].counters =
        Some(Counters { store_bytes: 1 << 20, quota_bytes: 1 << 20, ..Counters::default() });
    let alarms = found(&cluster_facts, Check::Alarms);
    assert_eq!(alarms.len(), 1);
    assert_eq!(
        alarms[0].message,
        "the alarm NOSPACE on member 1f is active: the store uses 1 MiB of 1 MiB"
    );
    assert!(alarms[0].remedy.to_string().contains("k3sup-rs defrag"));
    let quiet = ClusterFacts {
        hosts: vec![HostObservation { view: Some(view(vec![])), ..server("s1") }],
        ..cluster_facts
    };
    assert_eq!(found(&quiet, Check::Alarms)[0].severity, Severity::Good);
}

#[test]
fn a_store_near_its_quota_is_pointed_out_before_the_alarm() {
    for (used, expected) in [
        (79, Severity::Good),
        (80, Severity::Warning),
        (94, Severity::Warning),
        (95, Severity::Bad),
        (120, Severity::Bad),
    ] {
        let counters =
            Counters { store_bytes: used << 20, quota_bytes: 100 << 20, ..Counters::default() };
        let host = HostObservation { counters: Some(counters), ..server("s1") };
        assert_eq!(quota(&host).unwrap().severity, expected, "{used}");
    }
    assert!(
        quota(&HostObservation { counters: Some(Counters::default()), ..server("s1") }).is_none()
    );
}
