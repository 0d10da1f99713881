//! Repeatedly kills all servers at once during writes. No acknowledged write may be lost, and
//! revisions must never decrease.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::seed::Random;
use crate::support::store::{Pairs, Store};
use crate::support::{Lab, wait_for};

/// The number of power cuts.
const CUTS: usize = 30;

/// The number of concurrent writers.
const WRITERS: usize = 4;

/// The value and revision of each acknowledged key. Each key is written once.
type Acknowledged = Mutex<Pairs>;

/// Writes until `going` is dropped, and records acknowledged writes. Asserts that each revision is
/// newer than any acknowledged before the write started.
fn write(
    lab: &Lab,
    cut: usize,
    writer: usize,
    acknowledged: &Acknowledged,
    newest: &AtomicI64,
    going: &Weak<()>,
) {
    let store = Store::of(lab, &[writer % 3 + 1]);
    for number in 0.. {
        if going.strong_count() == 0 {
            return;
        }
        let key = format!("cut-{cut:02}/writer-{writer}/{number:05}");
        let value = format!("{number} of {writer} before cut {cut}");
        let seen = newest.load(Ordering::SeqCst);
        if let Ok(revision) = store.put(&key, &value) {
            assert!(revision > seen, "{key} has revision {revision}, after {seen}");
            newest.fetch_max(revision, Ordering::SeqCst);
            acknowledged.lock().unwrap().insert(key, (value, revision));
        }
    }
}

/// Returns the PIDs of the running servers.
fn processes(lab: &Lab) -> Vec<Pid> {
    let pid = |number: usize| {
        let file = lab.host_dir(&format!("server{number}")).join("run/k3sup.pid");
        let text = std::fs::read_to_string(file).ok()?;
        Pid::from_raw(text.split_whitespace().next()?.parse().ok()?)
    };
    (1..=3).filter_map(pid).collect()
}

/// Sends SIGKILL to all nodes at once. The hosts stay up and restart them.
fn kill_nodes(lab: &Lab) {
    // Writes resume with two servers, so the third may still be starting.
    let pids = wait_for("three nodes", || Some(processes(lab)).filter(|pids| pids.len() == 3));
    for pid in pids {
        // Later checks detect a node that died on its own.
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Asserts that every acknowledged write is present with its value and revision.
fn check(all: &Store, acknowledged: &Acknowledged, newest: &AtomicI64) {
    let (revision, pairs) = wait_for("the cluster to be back", || all.all().ok());
    assert!(revision >= newest.load(Ordering::SeqCst), "{revision} < {newest:?}");
    newest.fetch_max(revision, Ordering::SeqCst);
    for (key, written) in acknowledged.lock().unwrap().iter() {
        assert_eq!(pairs.get(key), Some(written), "{key} was acknowledged");
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn no_acknowledged_write_is_lost_when_all_servers_are_killed() {
    let mut random = Random::new();
    let lab = Lab::new(3, 0);
    lab.up(&[]);
    let all = Store::of(&lab, &[1, 2, 3]);
    let (acknowledged, newest) = (Acknowledged::default(), AtomicI64::new(0));
    for cut in 1..=CUTS {
        let going = Arc::new(());
        let before = acknowledged.lock().unwrap().len();
        // Move `going` into the scope so that a panic drops it. Otherwise the writers would never
        // stop.
        std::thread::scope(|scope| {
            let going = going;
            for writer in 0..WRITERS {
                let (lab, acknowledged, newest) = (&lab, &acknowledged, &newest);
                let going = Arc::downgrade(&going);
                scope.spawn(move || write(lab, cut, writer, acknowledged, newest, &going));
            }
            wait_for("some writes", || {
                (acknowledged.lock().unwrap().len() > before + WRITERS).then_some(())
            });
            std::thread::sleep(random.upto(Duration::from_millis(700)));
            kill_nodes(&lab);
            drop(going);
            // Sometimes kill the hosts as well as the nodes.
            if random.below(2) == 0 {
                lab.ok(["lab", "kill"]);
                lab.ok(["lab", "start"]);
            }
        });
        check(&all, &acknowledged, &newest);
    }
    let revision = wait_for("a revision", || all.revision().ok());
    let hash = |number| wait_for("a hash", || Store::of(&lab, &[number]).hash(revision).ok());
    let hashes: Vec<u32> = (1..=3).map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?} at revision {revision}");
    eprintln!("{} acknowledged writes over {CUTS} cuts", acknowledged.lock().unwrap().len());
}
