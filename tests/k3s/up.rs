//! The checks that `up` runs on a K3s cluster, and the cost of a run with nothing to change. On lab
//! hosts, with the fake K3s.

use serde_json::{Value as Json, json};

use crate::support::Lab;
use crate::support::k3s::{beside, lab, state};

/// Returns the nodes of all probes so far, sorted, and asserts that no probe is left.
#[track_caller]
fn probed(lab: &Lab) -> Vec<String> {
    let state = state(lab);
    let cluster = state["clusters"].as_object().unwrap().values().next().unwrap();
    assert_eq!(cluster["pods"], json!({}));
    let mut nodes: Vec<String> =
        serde_json::from_value(cluster["pods_created_on"].clone()).unwrap();
    nodes.sort();
    nodes
}

#[track_caller]
fn assert_up_fails_on_agent(lab: &Lab) {
    let printed = lab.refused("up", &["-e", "pod_check_timeout=5"], 2);
    assert!(
        printed.contains("no pod can start on node agent1: FailedCreatePodSandBox"),
        "{printed}"
    );
    assert!(printed.contains("can't get final child's PID from pipe"), "{printed}");
    assert!(
        printed.contains("failed on agent1\n") && !printed.contains("The cluster is up"),
        "{printed}"
    );
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn up_fails_until_a_pod_can_start_on_every_new_node() {
    let lab = lab(1, 1, "");
    let broken = lab.host_dir("agent1").join("fake-k3s-broken-runtime");
    std::fs::create_dir_all(lab.host_dir("agent1")).unwrap();
    std::fs::write(&broken, "").unwrap();
    assert_up_fails_on_agent(&lab);
    assert_eq!(probed(&lab), ["agent1", "server1"]);
    // Nothing is left to change now, and the cluster has no pod that could show the fault.
    assert_up_fails_on_agent(&lab);
    lab.up(&["-e", "pod_check=false"]);

    std::fs::remove_file(&broken).unwrap();
    assert!(lab.up(&[]).contains("The cluster is up"));
    let before = probed(&lab);
    assert!(lab.up(&[]).contains("nothing to change"));
    assert_eq!(probed(&lab), before, "a run with nothing to change creates nothing");

    // A new setting may be what breaks the runtime.
    std::fs::write(&broken, "").unwrap();
    lab.add_vars("    config: {snapshotter: native}\n");
    assert_up_fails_on_agent(&lab);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_stuck_pod_fails_up_only_if_the_node_is_at_fault() {
    let lab = lab(1, 1, "");
    lab.up(&[]);
    std::fs::write(lab.host_dir("agent1").join("fake-k3s-stuck-pod"), "").unwrap();
    assert!(lab.up(&[]).contains("nothing to change"));
    assert_eq!(probed(&lab), ["agent1", "agent1", "server1"]);

    std::fs::write(lab.host_dir("agent1").join("fake-k3s-broken-runtime"), "").unwrap();
    assert_up_fails_on_agent(&lab);

    std::fs::write(beside(&lab, "fake-k3s-denies-pods"), "").unwrap();
    let printed = lab.up(&[]);
    assert!(printed.contains("agent1: could not check that pods start"), "{printed}");
    assert!(printed.contains("admission webhook"), "{printed}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn kubectl_sends_the_requests_if_only_it_can_read_the_credentials() {
    let lab = lab(1, 0, "");
    std::fs::create_dir_all(lab.host_dir("server1")).unwrap();
    std::fs::write(lab.host_dir("server1").join("fake-k3s-opaque-key"), "").unwrap();
    let calls = beside(&lab, "fake-k3s-calls");
    std::fs::write(&calls, "").unwrap();
    assert!(lab.up(&[]).contains("The cluster is up"));
    assert_eq!(probed(&lab), ["server1"]);
    assert!(std::fs::read_to_string(&calls).unwrap().contains("create --raw"));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_run_with_nothing_to_change_starts_no_k3s_and_takes_few_round_trips() {
    let lab = lab(3, 1, "");
    lab.up(&[]);
    let calls = beside(&lab, "fake-k3s-calls");
    std::fs::write(&calls, "").unwrap();
    let events = lab.up(&["--output", "json"]);
    assert_eq!(std::fs::read_to_string(&calls).unwrap(), "");
    let recap = events.lines().find(|line| line.contains(r#""event":"recap""#)).unwrap();
    let recap: Json = serde_json::from_str(recap).unwrap();
    let hosts = recap["hosts"].as_array().unwrap();
    assert!(hosts.iter().all(|host| host["changed"] == 0), "{recap:#}");
    let round_trips: Vec<&Json> = hosts.iter().map(|host| &host["round_trips"]).collect();
    let reason = "the first server is also asked for labels, manifests and stuck pods";
    assert_eq!(round_trips, [5, 3, 3, 3], "{reason}");
}
