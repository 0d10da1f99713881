//! Kills `up` at random moments and reruns it. The result must equal that of an uninterrupted run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use serde_json::Value as Json;

use crate::support::seed::{Random, max_kills};
use crate::support::{Lab, shown, unchanged_hosts};

const SERVERS: usize = 3;
const AGENTS: usize = 1;
const NODES: usize = SERVERS + AGENTS;

fn hosts() -> Vec<String> {
    let servers = (1..=SERVERS).map(|number| format!("server{number}"));
    servers.chain((1..=AGENTS).map(|number| format!("agent{number}"))).collect()
}

/// Returns the cluster IDs stored on the servers' disks.
fn clusters(lab: &Lab) -> BTreeSet<String> {
    let of = |host: String| {
        let file = lab.host_dir(&host).join("var/lib/k3sup/server/db/etcd/identity.json");
        let identity: Json = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
        identity["cluster_id"].as_str().map(str::to_owned)
    };
    hosts().into_iter().filter_map(of).collect()
}

/// Returns whether a path differs between clusters or joins.
fn is_fresh_each_time(path: &str) -> bool {
    let volatile = ["/run/", "/var/log/", "/tmp/", "/db/etcd/", "/k3sup-rs-hash-"];
    // A server gets this list if `up` finds it stopped, which depends on the moment of the kill.
    volatile.iter().any(|part| path.contains(part)) || path.ends_with("/server-addresses/")
}

/// Returns all files of all hosts, with the contents of configuration files.
fn files(lab: &Lab) -> BTreeMap<String, String> {
    fn walk(root: &Path, dir: &Path, found: &mut BTreeMap<String, String>) {
        for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
        {
            let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            if is_fresh_each_time(&format!("/{name}/")) {
                continue;
            }
            if path.is_dir() && !path.is_symlink() {
                walk(root, &path, found);
                continue;
            }
            let readable = ["yaml", "service"].iter().any(|kind| name.ends_with(kind));
            // The file that the node writes contains the current addresses.
            let told = readable && !name.ends_with("k3sup.yaml");
            let text = if told { std::fs::read_to_string(&path).unwrap() } else { String::new() };
            found.insert(name, text);
        }
    }
    let mut found = BTreeMap::new();
    let root = lab.host_dir("server1").parent().unwrap().to_owned();
    for host in hosts() {
        walk(&root, &root.join(host), &mut found);
    }
    found
}

/// Asserts that the state equals that of an uninterrupted run, and that `up` changes nothing.
fn check(lab: &Lab, cluster: Option<&str>, expected: &BTreeMap<String, String>) {
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), NODES, "{again}");
    let status = lab.wait_until_healthy(SERVERS, NODES);
    let id = status["cluster_id"].as_str().unwrap();
    assert_eq!(clusters(lab), BTreeSet::from([id.to_owned()]));
    assert!(cluster.is_none_or(|founded| founded == id), "{cluster:?} was founded, now {id}");

    let found = files(lab);
    let names = |files: &BTreeMap<String, String>| files.keys().cloned().collect::<BTreeSet<_>>();
    let (have, want) = (names(&found), names(expected));
    let more: Vec<_> = have.difference(&want).collect();
    let fewer: Vec<_> = want.difference(&have).collect();
    assert!(more.is_empty() && fewer.is_empty(), "left over: {more:?}; missing: {fewer:?}");
    for (name, text) in &found {
        assert_eq!(text, &expected[name], "{name}");
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn up_killed_anywhere_and_run_again_ends_as_if_undisturbed() {
    let lab = &Lab::new(SERVERS, AGENTS);
    let mut random = Random::new();
    let started = Instant::now();
    lab.up(&[]);
    let whole_run = started.elapsed();
    let expected = files(lab);
    check(lab, None, &expected);
    lab.ok(["lab", "rm", "--yes"]);

    let mut cluster: Option<String> = None;
    let most = max_kills();
    let (mut kills, mut checks) = (0, 0);
    while kills < most {
        // Each run continues from the last kill, so later steps are reached too.
        if !lab.killed_after(&["up"], random.upto(whole_run / 2)) {
            kills += 1;
            let founded = clusters(lab);
            assert!(founded.len() < 2, "{founded:?}");
            if let (Some(known), Some(founded)) = (&cluster, founded.first()) {
                assert_eq!(known, founded);
            }
            cluster = cluster.or_else(|| founded.first().cloned());
            continue;
        }
        check(lab, cluster.as_deref(), &expected);
        checks += 1;
        // Continue with an empty lab, a server that lost its disk, or a server that is down.
        let victim = format!("server{}", 1 + random.below(SERVERS as u64));
        match random.below(4) {
            0 => {
                lab.lab("kill", &victim);
                std::fs::remove_dir_all(lab.host_dir(&victim)).unwrap();
            }
            1 => drop(lab.lab("kill", &victim)),
            _ => {
                lab.ok(["lab", "rm", "--yes"]);
                cluster = None;
            }
        }
    }
    let last = lab.run(["up", "-i", lab.inventory_path(), "--yes"]);
    assert!(last.status.success(), "{}", shown(&last));
    check(lab, cluster.as_deref(), &expected);
    eprintln!("{kills} kills, {} undisturbed ends", checks + 1);
}
