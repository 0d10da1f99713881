//! Tests of the decisions. `envelope::tests::transactions` runs whole commands.

use std::time::Duration;

use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::health::{Aspect, NodeState, WorkloadState};
use serde_json::{Value as Json, json};

use super::comparison::Losses;
use super::planner::{Lapses, Policy, RECOVERY_TIME, Step, Verification};
use super::*;

const STORED: &str = include_str!("fixtures/k3sup-transaction.json");
const POLICY: Policy =
    Policy { workload_timeout: RECOVERY_TIME, is_reversible: true, has_new_release: false };

fn record() -> Record {
    Record::decode(STORED.as_bytes()).unwrap()
}

/// Returns the recorded workload, which had pods on `a` and `b`, with other `fields`.
fn web(fields: &Json) -> Vec<WorkloadState> {
    let mut web = json!(record().workloads[0]);
    web.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    vec![serde_json::from_value(web).unwrap()]
}

fn health(fields: &Json) -> ClusterHealth {
    ClusterHealth { workloads: Some(web(fields)), ..ClusterHealth::default() }
}

/// Returns the second at which a verification ends, and how.
fn outcome(policy: Policy, health_at: impl Fn(u64) -> ClusterHealth) -> (u64, Step) {
    let mut verification = Verification::new(Duration::from_secs(8), RECOVERY_TIME);
    let step = |second| {
        let harms = policy.harms(&record(), &health_at(second));
        (second, verification.next(&harms, Duration::from_secs(second)))
    };
    (0..1000).map(step).find(|it| it.1 != Step::Wait).unwrap()
}

#[test]
fn a_stored_record_is_read_whole() {
    assert_eq!(record().encode(), STORED.trim());
}

#[test]
fn only_a_lost_pod_that_nobody_intended_is_harm() {
    for (case, now, is_harm) in [
        ("lost", json!({ "ready_on": ["b"] }), true),
        ("moved", json!({ "ready_on": ["b", "c"] }), false),
        ("lost elsewhere", json!({ "ready_on": ["a"] }), false),
        ("scaled down", json!({ "ready_on": [], "desired": 0, "generation": 2 }), false),
        ("scaled up", json!({ "desired": 5, "generation": 2 }), false),
        ("scaled up and lost", json!({ "ready_on": ["b"], "desired": 5, "generation": 2 }), true),
        ("edited", json!({ "ready_on": [], "generation": 2 }), false),
        ("deleted", json!({ "ready_on": [], "uid": "2" }), false),
        ("daemon left", json!({ "name": "DaemonSet a/b", "ready_on": ["b"], "desired": 1 }), false),
        ("daemon gone", json!({ "name": "DaemonSet a/b", "ready_on": [], "desired": 0 }), true),
    ] {
        assert_eq!(POLICY.harms(&record(), &health(&now)).len(), usize::from(is_harm), "{case}");
    }
}

#[test]
fn network_policies_also_harm_pods_on_other_nodes() {
    let mut record = record();
    record.isolates = true;
    let harms = POLICY.harms(&record, &health(&json!({ "ready_on": ["a"] })));
    assert_eq!(Vec::from_iter(harms.iter().map(|harm| harm.patience)), [planner::REFUSAL_TIME]);
}

#[test]
fn only_a_new_sandbox_of_the_same_pod_on_the_node_is_a_restart() {
    let mut record = record();
    record.workloads = web(&json!({ "addresses": { "1": ["a", "::1"], "2": ["b", "::2"] } }));
    for (addresses, is_harm) in [
        (json!({ "1": ["a", "::3"] }), true),
        (json!({ "1": ["a", "::1"], "2": ["b", "::3"] }), false),
        (json!({ "3": ["a", "::3"] }), false),
    ] {
        let now = health(&json!({ "addresses": addresses }));
        assert_eq!(planner::restarted_pods(&record, &now).is_some(), is_harm, "{addresses}");
    }
}

#[test]
fn a_node_without_a_kubelet_has_no_pods_that_a_restart_could_end() {
    let now = health(&json!({ "addresses": { "1": ["a", "::3"] } }));
    for (host, aspect, starts_pods, is_harm) in [
        ("a", Aspect::Kubelet, false, false),
        ("a", Aspect::Kubelet, true, true),
        ("b", Aspect::Kubelet, false, true),
        // A Node under pressure is still Ready.
        ("a", Aspect::Node, false, true),
    ] {
        let mut before = health(&json!({ "addresses": { "1": ["a", "::1"] } }));
        before.assessments.push(Problem::of(aspect, Severity::Bad, "").on(host));
        let mut record = Record::new("a", "a", &before);
        record.starts_pods = starts_pods;
        let harm = planner::restarted_pods(&record, &now);
        assert_eq!(harm.is_some(), is_harm, "{host} {starts_pods}");
    }
}

#[test]
fn labels_answer_for_a_rejected_pod_but_not_for_a_new_address() {
    let mut record = record();
    record.workloads = web(&json!({ "addresses": { "1": ["a", "::1"] } }));
    record.is_relabelled = true;
    let harms = |now| planner::ended_pods(&record, &health(&now)).len();
    assert_eq!(harms(json!({ "addresses": { "1": ["a", "::3"] } })), 0);
    assert_eq!(harms(json!({ "rejected": { "1": "NodeAffinity" } })), 1);
}

#[test]
fn a_pod_that_ran_on_the_node_and_was_rejected_is_harm_at_once() {
    let mut record = record();
    record.workloads = web(&json!({ "addresses": { "1": ["a", "::1"], "2": ["b", "::2"] } }));
    for (uid, expected) in [("1", Step::Reject), ("2", Step::Wait), ("3", Step::Wait)] {
        let now = health(&json!({ "rejected": { uid: "SysctlForbidden" } }));
        let harms = planner::ended_pods(&record, &now);
        let mut verification = Verification::new(Duration::from_secs(8), RECOVERY_TIME);
        assert_eq!(verification.next(&harms, Duration::ZERO), expected, "{uid}");
    }
}

#[test]
fn a_node_that_is_about_to_lose_its_pods_is_rolled_back_early() {
    let mut before = health(&json!({}));
    before.assessments.push(Problem::of(Aspect::Node, Severity::Good, "").on("a"));
    let record = Record::new("a", "a", &before);
    for (fields, seconds) in [
        (json!({ "problem": null, "pressures": ["DiskPressure"] }), 20),
        (json!({ "problem": null, "pressures": [] }), 20),
        (json!({ "problem": "no CNI plugin", "pressures": [] }), 60),
    ] {
        let mut node = json!({ "name": "a", "version": "", "is_cordoned": false, "address": "" });
        node.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let mut now = health(&json!({}));
        now.nodes = Some(vec![serde_json::from_value::<NodeState>(node).unwrap()]);
        now.assessments.push(Problem::of(Aspect::Node, Severity::Bad, "").on("a"));
        let patience = POLICY.harms(&record, &now)[0].patience;
        assert_eq!(patience, Duration::from_secs(seconds), "{fields}");
    }
}

#[test]
fn a_late_kubelet_has_not_lapsed_although_another_node_is_down() {
    let (mut down, mut now) = (json!(NodeState::default()), health(&json!({})));
    down["problem"] = json!("off");
    now.nodes = Some(vec![serde_json::from_value(down).unwrap()]);
    for (message, expected) in [("its kubelet is late", false), ("it is not Ready: off", true)] {
        let fault = Problem::of(Aspect::Node, Severity::Bad, message);
        assert_eq!(planner::is_lapse(&now, &fault), expected, "{message}");
    }
}

#[test]
fn a_node_that_lapses_twice_is_harm_and_one_lapse_is_outlasted() {
    let ending = |is_lapsed: fn(u64) -> bool| {
        let mut verification = Verification::new(Duration::from_secs(8), RECOVERY_TIME);
        let mut lapses = Lapses::default();
        let step = |second| {
            let hosts: BTreeSet<String> =
                is_lapsed(second).then(|| "b".to_owned()).into_iter().collect();
            let now = Duration::from_secs(second);
            (second, verification.next(&lapses.harms(&hosts, now), now))
        };
        (0..1000).map(step).find(|it| it.1 != Step::Wait).unwrap()
    };
    assert_eq!(ending(|second| second % 20 == 5), (25, Step::Reject));
    assert_eq!(ending(|second| second == 5), (39, Step::Accept));
    assert_eq!(ending(|_| false), (8, Step::Accept));
}

#[test]
fn a_service_whose_new_workload_fails_has_stopped_serving() {
    let service = |ready: &[&str]| web(&json!({ "name": "Service shop/web", "ready_on": ready }));
    let new = web(
        &json!({ "name": "Deployment shop/v2", "ready_on": [], "problem": ["application", "no image"] }),
    );
    for (ready, count) in [(&[][..], 1), (&["a"], 0)] {
        let after = [service(ready), new.clone()].concat();
        assert_eq!(Losses::between(&service(&["a"]), &after).failed.len(), count);
    }
}

#[test]
fn earlier_crashes_excuse_only_further_crashes() {
    for (has_crashed, cause, count) in
        [(true, "application", 0), (true, "cluster", 1), (false, "application", 1)]
    {
        let mut record = record();
        record.workloads[0].has_crashed = has_crashed;
        let now = health(&json!({ "ready_on": [], "problem": [cause, ""] }));
        assert_eq!(POLICY.harms(&record, &now).len(), count, "{has_crashed} {cause}");
    }
}

#[test]
fn a_late_eviction_is_noticed_and_a_slow_start_is_awaited() {
    let lost = |cause: &'static str, seconds: std::ops::Range<u64>| {
        move |second| {
            let lost = json!({ "ready_on": ["b"], "problem": [cause, ""] });
            health(&if seconds.contains(&second) { lost } else { json!({}) })
        }
    };
    assert_eq!(outcome(POLICY, lost("cluster", 7..999)), (37, Step::Reject));
    assert_eq!(outcome(POLICY, lost("starting", 2..200)), (208, Step::Accept));
    assert_eq!(outcome(POLICY, lost("starting", 0..999)), (300, Step::Reject));
    let reboot = Policy { is_reversible: false, ..POLICY };
    assert_eq!(outcome(reboot, lost("cluster", 0..200)), (208, Step::Accept));
    let mut without_dns = health(&json!({}));
    without_dns.assessments.push(Problem::of(Aspect::Dns, Severity::Bad, "").on("a"));
    assert_eq!(outcome(POLICY, |_| without_dns.clone()), (60, Step::Reject));
    let upgrade = Policy { has_new_release: true, ..POLICY };
    assert_eq!(outcome(upgrade, |_| without_dns.clone()), (300, Step::Reject));
}

#[test]
fn only_an_unbroken_healthy_period_is_accepted() {
    let ready_if = |is_ready: fn(u64) -> bool| {
        let lost = json!({ "ready_on": ["b"], "problem": ["application", ""] });
        outcome(POLICY, |second| health(&if is_ready(second) { json!({}) } else { lost.clone() }))
    };
    assert_eq!(ready_if(|second| second < 2 || second == 20), (300, Step::Reject));
    assert_eq!(ready_if(|second| second % 10 < 5), (305, Step::Reject));
    assert_eq!(ready_if(|second| second >= 299), (307, Step::Accept));
}

#[test]
fn the_final_comparison_also_names_what_the_command_itself_has_edited() {
    for (now, expected) in [
        (json!({ "generation": 2, "ready_on": [], "problem": ["application", ""] }), [1, 0, 0]),
        (json!({ "generation": 2, "ready_on": [] }), [0, 1, 0]),
        (json!({ "generation": 2, "problem": ["application", ""] }), [0, 0, 1]),
        (json!({ "name": "Deployment shop/other" }), [0, 0, 1]),
        (json!({ "generation": 2, "ready_on": [], "desired": 0 }), [0, 0, 0]),
    ] {
        let Losses { failed, starting, others, .. } =
            Losses::between(&record().workloads, &web(&now));
        assert_eq!([failed.len(), starting.len(), others.len()], expected, "{now}");
    }
}

#[test]
fn the_optional_fields_of_a_record_are_kept() {
    for stored in [
        include_str!("fixtures/optional-fields.json"),
        include_str!("fixtures/unknown-aspects.json"),
        include_str!("fixtures/replacements.json"),
    ] {
        assert_eq!(Record::decode(stored.as_bytes()).unwrap().encode(), stored.trim_end());
    }
}
