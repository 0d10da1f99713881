//! Simulates power cuts during writes. The test records a member's file system calls and builds
//! many possible disk images from them. On each image the member must start and have all writes
//! acknowledged before the cut.
//!
//! `K3SUP_TEST_POWER_CUTS` sets the number of cuts (default 10), and `K3SUP_TEST_SEED` repeats
//! them.

mod image;
mod trace;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;

use crate::support::member::Member;
use crate::support::seed::Random;
use crate::support::store::Store;
use crate::support::{BINARY, prerequisites, subnet, wait_for};

/// The number of concurrent writers, each with its own keys.
const WRITERS: usize = 4;

/// The number of writes per client. A snapshot is taken every 500 entries.
const WRITES: usize = 700;

/// The number of keys that each client overwrites.
const KEYS: usize = 7;

/// A client's write. Times are nanoseconds since the Unix epoch.
struct TimedWrite {
    key: String,
    number: usize,
    started_at: u64,
    acknowledged: u64,
}

fn now() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_nanos()).unwrap()
}

/// Returns the arguments for a member at `address` with its data in `data` and short election
/// timeouts.
fn arguments(address: &str, data: &Path) -> Vec<String> {
    let (url, peer) = (format!("http://{address}:2379"), format!("http://{address}:2380"));
    let flags = [
        ("data-dir", data.display().to_string()),
        ("name", "one".to_owned()),
        ("initial-cluster", format!("one={peer}")),
        ("listen-client-urls", url.clone()),
        ("advertise-client-urls", url),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
        ("snapshot-count", "500".to_owned()),
        ("heartbeat-interval", "10".to_owned()),
        ("election-timeout", "50".to_owned()),
    ];
    let flags = flags.into_iter().map(|(name, value)| format!("--{name}={value}"));
    ["etcd".to_owned()].into_iter().chain(flags).collect()
}

fn writer(url: &str, writer: usize, seed: u64) -> Vec<TimedWrite> {
    let store = Store::plain(&[url.to_owned()]);
    let mut random = Random::of(seed);
    let write = |number| {
        let key = format!("{writer}/{}", random.below(KEYS as u64));
        // Some values are large, so that the log rolls over to a new segment.
        let most = if random.below(10) == 0 { 200_000 } else { 3000 };
        let bytes = random.below(most);
        let filling = "x".repeat(usize::try_from(bytes).unwrap());
        let started_at = now();
        store.put(&key, &format!("{number} {filling}")).unwrap();
        TimedWrite { key, number, started_at, acknowledged: now() }
    };
    (1..=WRITES).map(write).collect()
}

/// Traces a member under write load.
fn record(home: &Path, random: &mut Random) -> (Vec<trace::Event>, Vec<TimedWrite>) {
    let strace = prerequisites::program("strace");
    let (data, traces) = (home.join("data"), home.join("traces"));
    std::fs::create_dir(&traces).unwrap();
    let log = std::fs::File::create(home.join("log")).unwrap();
    let address = subnet::address();
    let mut member = Command::new(strace)
        .args(trace::ARGUMENTS)
        .arg(traces.join("thread"))
        .arg(BINARY)
        .args(arguments(&address, &data))
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let url = &format!("http://{address}:2379");
    let store = Store::plain(std::slice::from_ref(url));
    let is_up = wait_for("the recorded member", || {
        let is_over = member.try_wait().unwrap().is_some();
        if is_over { Some(false) } else { store.revision().ok().map(|_| true) }
    });
    assert!(
        is_up,
        "strace cannot trace the member: {}",
        std::fs::read_to_string(home.join("log")).unwrap()
    );
    let written = std::thread::scope(|scope| {
        let seeds: Vec<u64> = (0..WRITERS).map(|_| random.next()).collect();
        let writers = seeds.into_iter().enumerate();
        let writers = writers.map(|(of, seed)| scope.spawn(move || writer(url, of, seed)));
        let writers: Vec<_> = writers.collect();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    member.kill().unwrap();
    member.wait().unwrap();
    let files = std::fs::read_dir(&traces).unwrap();
    let files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    // strace exits after the traced process.
    wait_for("the end of the recording", || {
        let is_over = |file: &PathBuf| {
            let text = std::fs::read_to_string(file).unwrap();
            text.lines().next_back().is_some_and(|last| last.contains("+++"))
        };
        files.iter().all(is_over).then_some(())
    });
    let texts: Vec<String> =
        files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    (trace::read(&texts, &data), written)
}

/// Returns the lowest and highest value that each key may have after a cut.
fn expected(written: &[TimedWrite], cut: u64) -> BTreeMap<&str, (usize, usize)> {
    let mut expected: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for write in written.iter().filter(|write| write.started_at <= cut) {
        let (least, most) = expected.entry(&write.key).or_default();
        *most = write.number.max(*most);
        if write.acknowledged <= cut {
            *least = write.number.max(*least);
        }
    }
    expected
}

/// Starts a member on a disk image, checks its data, and checks that it accepts writes.
fn check(address: &str, data: &Path, expected: &BTreeMap<&str, (usize, usize)>) {
    let arguments = arguments(address, data);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut member = Member::start(BINARY.as_ref(), data.parent().unwrap(), &arguments, &[]);
    member.ready();
    let store = Store::plain(&[format!("http://{address}:2379")]);
    let (_, pairs) = wait_for("all keys", || store.all().ok());
    for (key, (least, most)) in expected {
        let value =
            pairs.get(*key).map(|(value, _)| value.split(' ').next().unwrap().parse().unwrap());
        let number: usize = value.unwrap_or(0);
        assert!((*least..=*most).contains(&number), "{key} is {number}, not {least} to {most}");
    }
    wait_for("a write", || store.put("after", "the cut").ok());
    member.kill();
}

#[test]
#[ignore = "needs strace: run `cargo xtask test`"]
fn a_member_starts_after_any_power_cut_with_all_that_it_acknowledged() {
    let cuts: usize =
        std::env::var("K3SUP_TEST_POWER_CUTS").map_or(10, |cuts| cuts.parse().unwrap());
    let mut random = Random::new();
    let home = tempfile::tempdir().unwrap();
    let (events, written) = record(home.path(), &mut random);
    eprintln!("{} calls recorded, {} writes acknowledged", events.len(), written.len());
    assert!(events.len() > written.len() / WRITERS);
    let seeds: Vec<u64> = (0..cuts).map(|_| random.next()).collect();
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for address in [subnet::address(), subnet::address()] {
            let (events, written, seeds, next) = (&events, &written, &seeds, &next);
            scope.spawn(move || {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let mut random = Random::of(*seed);
                    let at = usize::try_from(random.below(events.len() as u64)).unwrap();
                    // Cut during a call or just as it ends.
                    let event = &events[at];
                    let cut = event.started_at + random.below(event.done - event.started_at + 1);
                    let home =
                        tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
                    let data = home.path().join("data");
                    eprintln!("cut {at} of {} with seed {seed}", events.len());
                    image::write(events, cut, &mut random, &data);
                    check(&address, &data, &expected(written, cut));
                }
            });
        }
    });
}
