//! What `up` checks on a K3s cluster, and what a run with nothing to change costs. On lab hosts,
//! with the fake K3s.

use serde_json::Value as Json;

use crate::support::k3s::beside;

#[test]
fn a_run_with_nothing_to_change_starts_no_k3s_and_takes_few_round_trips() {
    let Some(lab) = crate::k3s_verify::lab("226.1", 3, 1) else { return };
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
    assert_eq!(round_trips, [3, 3, 3, 3]);
}
