//! Checks the cluster's guarantees while real server processes are killed, lose their disks, freeze
//! and return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k3sup_rs_core::pki::tls;
use k3sup_rs_node::node::http::Connector;
use rustix::process::Signal;
use serde_json::Value as Json;
use tonic::{Code, Status};

use crate::support::store::Store;
use crate::support::{Lab, unchanged_hosts, wait_for};

/// Returns the numbers of all servers except those in `away`.
fn others(away: &[usize]) -> Vec<usize> {
    (1..=3).filter(|number| !away.contains(number)).collect()
}

fn name(number: usize) -> String {
    format!("server{number}")
}

/// Returns a string field of the status, such as a hexadecimal ID.
fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the member IDs by server name.
fn members(status: &Json) -> BTreeMap<String, String> {
    let members = status["members"].as_array().unwrap().iter();
    let named = |member: &Json| {
        let name = text(&member["name"]);
        (
            name.rsplit_once('-').map_or(name.clone(), |(node, _)| node.to_owned()),
            text(&member["id"]),
        )
    };
    members.map(named).collect()
}

/// Returns the number of the leader.
fn leader(lab: &Lab) -> usize {
    wait_for("a leader", || {
        let status = lab.status()?;
        let leader = text(&status["leader_id"]);
        let (name, _) = members(&status).into_iter().find(|(_, id)| *id == leader)?;
        name.strip_prefix("server")?.parse().ok()
    })
}

/// Retries a put until it is acknowledged.
fn put(store: &Store, key: &str, value: &str) -> i64 {
    wait_for("a write to be acknowledged", || store.put(key, value).ok())
}

/// Returns the server's timeout error for a call that must fail for lack of quorum. Retries if the
/// client times out first, as it can on a stalled machine.
fn timed_out<T: std::fmt::Debug>(call: impl Fn() -> Result<T, Status>) -> Status {
    let own = |refused: &Status| {
        !matches!(refused.code(), Code::DeadlineExceeded | Code::Cancelled)
            && !refused.message().contains("deadline has elapsed")
    };
    let refused = wait_for("a call that the server gives up", || {
        Some(call().expect_err("there is no quorum")).filter(own)
    });
    assert!(refused.message().starts_with("etcdserver: request timed out"), "{refused:?}");
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    refused
}

/// Asserts that all servers hold the same data at the same revision.
fn assert_same_data(lab: &Lab) {
    let revision = wait_for("a revision", || Store::of(lab, &[1, 2, 3]).revision().ok());
    let hash = |number| wait_for("a hash", || Store::of(lab, &[number]).hash(revision).ok());
    let hashes: Vec<u32> = (1..=3).map(hash).collect();
    assert_eq!(hashes.iter().collect::<BTreeSet<_>>().len(), 1, "{hashes:?} at {revision}");
}

/// Asserts that the agents' local supervisor and store endpoints reach a live server.
fn endpoints_answer(lab: &Lab) {
    let ca = std::fs::read_to_string(lab.bundle().join("ca.crt")).unwrap();
    let config = tls::client(&ca, None, &[]).unwrap();
    let connector = Connector::tls(config, Duration::from_secs(10));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for agent in 1..=2 {
        let address = format!("{}.{}", lab.net, 20 + agent);
        let supervisor = format!("{address}:6444");
        let ready = wait_for("a ready supervisor behind the agent", || {
            let asked = connector.ask(&supervisor, "GET", "/readyz", None, b"");
            runtime.block_on(asked).ok().filter(|answer| answer.status == 200)
        });
        assert_eq!(ready.text(), "ok");
        let store = Store::at(lab, &[format!("https://{address}:2379")]);
        let key = format!("through-{agent}");
        put(&store, &key, "here");
        assert_eq!(wait_for("a read", || store.get(&key, false).ok()).as_deref(), Some("here"));
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Waits for a heartbeat from each agent after `since`, and asserts that all stay ready meanwhile.
fn agents_stay_ready(lab: &Lab, since: u64) {
    wait_for("heartbeats of the agents", || {
        let status = lab.status()?;
        let nodes = status["nodes"].as_array()?;
        let agents: Vec<_> =
            nodes.iter().filter(|node| text(&node["name"]).starts_with("agent")).collect();
        assert_eq!(agents.len(), 2, "{status:#}");
        assert!(agents.iter().all(|node| node["ready"] == true), "{status:#}");
        let heard = |node: &&Json| node["heartbeat_unix_s"].as_u64().is_some_and(|at| at > since);
        agents.iter().all(heard).then_some(())
    });
}

/// Returns the PID of a server's node process.
fn process(lab: &Lab, number: usize) -> rustix::process::Pid {
    let file = lab.host_dir(&name(number)).join("run/k3sup.pid");
    let text = std::fs::read_to_string(file).unwrap();
    let pid = text.split_whitespace().next().unwrap().parse().unwrap();
    rustix::process::Pid::from_raw(pid).unwrap()
}

/// `tests/main.rs` declares this test.
pub(crate) fn the_cluster_survives_one_killed_server() {
    let lab = Lab::new(3, 2);
    lab.up(&[]);
    endpoints_answer(&lab);
    // Kill the leader, then a follower.
    for round in ["leader", "other"] {
        let leads = leader(&lab);
        let victim = if round == "leader" { leads } else { others(&[leads])[0] };
        put(&Store::of(&lab, &[1, 2, 3]), "before", round);
        let killed_at = now();
        lab.lab("kill", &name(victim));
        let rest = Store::of(&lab, &others(&[victim]));
        put(&rest, "meanwhile", round);
        let value = wait_for("a read", || rest.get("before", false).ok());
        assert_eq!(value.as_deref(), Some(round));
        endpoints_answer(&lab);
        agents_stay_ready(&lab, killed_at + 1);
        lab.lab("start", &name(victim));
        lab.wait_until_healthy(3, 5);
        let back = Store::of(&lab, &[victim]);
        let value = wait_for("a read", || back.get("meanwhile", false).ok());
        assert_eq!(value.as_deref(), Some(round));
        assert_same_data(&lab);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn without_a_quorum_nothing_is_written_and_nothing_lost() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    // The survivor is first a follower, then the leader.
    for round in ["follower", "leader"] {
        let leads = leader(&lab);
        let left = if round == "leader" { leads } else { others(&[leads])[0] };
        let all = Store::of(&lab, &[1, 2, 3]);
        let acknowledged = put(&all, "kept", round);
        let survivor = Store::of(&lab, &[left]);
        wait_for("the survivor to have it", || {
            (survivor.get("kept", true).ok().flatten().as_deref() == Some(round)).then_some(())
        });
        for number in others(&[left]) {
            lab.lab("kill", &name(number));
        }

        timed_out(|| survivor.put("unsure", round));
        let refused = timed_out(|| survivor.get("kept", false));
        assert_eq!(refused.message(), "etcdserver: request timed out");
        let kept = wait_for("a local read", || survivor.get("kept", true).ok());
        assert_eq!(kept.as_deref(), Some(round));

        for number in others(&[left]) {
            lab.lab("start", &name(number));
        }
        lab.wait_until_healthy(3, 3);
        let (revision, pairs) = wait_for("a read", || all.all().ok());
        assert!(revision >= acknowledged);
        assert_eq!(pairs["kept"], (round.to_owned(), acknowledged));
        put(&all, "after", round);
        assert_same_data(&lab);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_server_that_lost_its_disk_comes_back_as_a_new_member() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let store = Store::of(&lab, &[1, 2, 3]);
    // Lose the disk on a running host, after a power cut, and on a server that is not first in the
    // inventory.
    for (victim, power_cut) in [(1, false), (1, true), (3, true)] {
        let key = format!("before-{victim}-{power_cut}");
        let revision = put(&store, &key, "kept");
        let before = lab.wait_until_healthy(3, 3);
        if power_cut {
            lab.lab("kill", &name(victim));
        }
        std::fs::remove_dir_all(lab.host_dir(&name(victim))).unwrap();
        let report = lab.up(&[]);
        let after = lab.wait_until_healthy(3, 3);
        assert_eq!(after["cluster_id"], before["cluster_id"], "{report}");
        assert_eq!(after["ca_hash"], before["ca_hash"], "{report}");
        let (old, new) = (members(&before), members(&after));
        for number in 1..=3 {
            let name = name(number);
            assert_eq!(old[&name] == new[&name], number != victim, "{old:?} {new:?}");
        }
        let (_, pairs) = wait_for("a read", || Store::of(&lab, &[victim]).all().ok());
        assert_eq!(pairs[&key], ("kept".to_owned(), revision));
        assert_same_data(&lab);
    }
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 3, "{again}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn servers_that_are_all_down_are_started_together() {
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let store = Store::of(&lab, &[1, 2, 3]);
    for (verb, enabled) in [("stop", false), ("kill", false), ("kill", true)] {
        let revision = put(&store, "kept", verb);
        let before = lab.wait_until_healthy(3, 3);
        lab.ok(["lab", verb]);
        assert!(lab.status().is_none());
        if !enabled {
            // Disable the services, so that `up` has to start the nodes.
            for number in 1..=3 {
                let units = lab.host_dir(&name(number)).join("etc/systemd/system");
                std::fs::remove_dir_all(units.join("multi-user.target.wants")).unwrap();
            }
        }
        lab.up(&[]);
        let after = lab.wait_until_healthy(3, 3);
        assert_eq!(after["cluster_id"], before["cluster_id"]);
        assert_eq!(members(&after), members(&before));
        let (_, pairs) = wait_for("a read", || store.all().ok());
        assert_eq!(pairs["kept"], (verb.to_owned(), revision));
        assert_same_data(&lab);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_frozen_leader_neither_loses_writes_nor_splits_the_cluster() {
    let lab = Lab::new(3, 2);
    lab.up(&[]);
    let frozen = leader(&lab);
    let all = Store::of(&lab, &[1, 2, 3]);
    let before = put(&all, "before", "kept");
    let pid = process(&lab, frozen);
    rustix::process::kill_process(pid, Signal::STOP).unwrap();
    let frozen_at = now();
    // A client of the frozen member waits until it resumes. Its write either commits in the new
    // term or fails; it is never acknowledged and lost.
    let waiting = std::thread::scope(|scope| {
        let late = scope.spawn(|| Store::of(&lab, &[frozen]).put("late", "from the frozen one"));
        let rest = Store::of(&lab, &others(&[frozen]));
        let meanwhile = put(&rest, "meanwhile", "kept");
        assert!(meanwhile > before);
        endpoints_answer(&lab);
        agents_stay_ready(&lab, frozen_at + 1);
        rustix::process::kill_process(pid, Signal::CONT).unwrap();
        late.join().unwrap()
    });
    let status = lab.wait_until_healthy(3, 5);
    let thawed = Store::of(&lab, &[frozen]);
    let (revision, pairs) = wait_for("a read", || thawed.all().ok());
    assert_eq!(pairs["before"], ("kept".to_owned(), before), "{status:#}");
    assert_eq!(pairs["meanwhile"].0, "kept");
    if let Ok(made) = waiting {
        assert_eq!(pairs["late"], ("from the frozen one".to_owned(), made));
        assert!(made <= revision);
    }
    assert_same_data(&lab);
}
