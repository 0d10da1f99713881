//! Kills, freezes and partitions three members, skews their clocks and fills a disk while clients
//! read and write. The history must be linearizable, every watcher must receive each event once and
//! in order, and no lease may expire early.
//!
//! `K3SUP_TEST_TROUBLE_SECONDS` sets the duration (default 30), and `K3SUP_TEST_SEED` repeats the
//! faults.

mod check;
mod clients;
mod disk;
mod leases;
mod links;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::time::{Duration, Instant};

use disk::Disk;
use k3sup_rs_store::rpc::client::connect;
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;
use links::PeerLinks;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::member::Member;
use crate::support::seed::Random;
use crate::support::store::Store;
use crate::support::three_members::ThreeMembers;
use crate::support::{prerequisites, wait_for};

/// Clients, holders of leases, and watchers.
const CLIENTS: usize = 8;
const HOLDERS: usize = 3;
const WATCHERS: usize = 3;

/// A history needs more events than this to be worth checking.
const TOO_FEW_EVENTS: usize = 100;

/// Returns the library that gives a program another clock.
fn faketime() -> String {
    format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH)
}

/// Three members and the means to inject faults into them.
struct Lab {
    // The members must drop before their directory.
    members: [Option<Member>; 4],
    trio: ThreeMembers,
    links: PeerLinks,
    /// The third member's disk.
    disk: Disk,
}

impl Lab {
    fn new() -> Self {
        let mut trio = ThreeMembers::new();
        // A static program would ignore libfaketime.
        trio.binary = crate::support::DYNAMIC_BINARY;
        let data = trio.directory.path().join("m3");
        std::fs::create_dir(&data).unwrap();
        prerequisites::file(faketime());
        let disk = Disk::new(&data);
        let ways = PeerLinks::open(&trio.net);
        let mut lab = Self { trio, members: Default::default(), links: ways, disk };
        (1..=3).for_each(|member| lab.start(member));
        lab
    }

    /// Returns the file that holds a member's clock offset.
    fn clock(&self, member: usize) -> PathBuf {
        self.trio.directory.path().join(format!("clock{member}"))
    }

    fn start(&mut self, member: usize) {
        let mut prefix = if member == 3 { self.disk.prefix() } else { Vec::new() };
        let clock = self.clock(member);
        if !clock.exists() {
            std::fs::write(&clock, "+0").unwrap();
        }
        prefix.extend([
            "/usr/bin/env".to_owned(),
            format!("LD_PRELOAD={}", faketime()),
            format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
            "FAKETIME_NO_CACHE=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ]);
        // Peers connect through the proxies.
        let peer = |member: usize| format!("http://{}.1{member}:2380", self.trio.net);
        let initial: Vec<String> =
            (1..=3).map(|member| format!("m{member}={}", peer(member))).collect();
        let initial = format!("--initial-cluster={}", initial.join(","));
        let advertised = format!("--initial-advertise-peer-urls={}", peer(member));
        let more = [advertised.as_str(), &initial, "--snapshot-count=1000"];
        let started = self.trio.start_under(&prefix, member, &[1, 2, 3], &more);
        self.links.name(member, started.child.id());
        self.members[member] = Some(started);
    }

    fn kill(&mut self, member: usize) {
        self.members[member].take().unwrap().kill();
    }

    fn signal(&self, member: usize, signal: Signal) {
        let process = self.members[member].as_ref().unwrap().child.id();
        kill_process(Pid::from_raw(process.cast_signed()).unwrap(), signal).unwrap();
    }

    /// Injects a temporary fault into one member or all of them.
    fn inject_fault(&mut self, random: &mut Random) {
        let member = usize::try_from(random.below(3)).unwrap() + 1;
        let lasts = Duration::from_millis(100) + random.upto(Duration::from_millis(2400));
        match random.below(8) {
            0 => {
                eprintln!("m{member} is killed");
                self.kill(member);
                std::thread::sleep(lasts);
                self.start(member);
            }
            1 => {
                eprintln!("all are killed");
                (1..=3).for_each(|member| self.kill(member));
                (1..=3).for_each(|member| self.start(member));
            }
            2 | 3 => {
                eprintln!("m{member} is frozen for {lasts:?}");
                self.signal(member, Signal::STOP);
                std::thread::sleep(lasts);
                self.signal(member, Signal::CONT);
            }
            4 | 5 => {
                eprintln!("m{member} is cut off for {lasts:?}");
                self.links.cut(member, true);
                std::thread::sleep(lasts);
                self.links.cut(member, false);
            }
            6 => {
                let hours = i64::try_from(random.below(48)).unwrap() - 24;
                eprintln!("the clock of m{member} jumps by {hours} h");
                std::fs::write(self.clock(member), format!("{hours:+}h")).unwrap();
            }
            _ => self.fill(lasts),
        }
    }

    /// Fills the third member's disk, frees it, and clears the alarm as an operator would.
    fn fill(&mut self, lasts: Duration) {
        eprintln!("the disk of m3 is full for {lasts:?}");
        self.disk.fill(true);
        std::thread::sleep(lasts);
        self.disk.fill(false);
        let ended = self.members[3].as_mut().unwrap().child.try_wait().unwrap();
        if ended.is_some() {
            self.start(3);
        }
        let urls: Vec<String> = (1..=3).map(|member| self.trio.url(member, 2379)).collect();
        wait_for("writes to be allowed again", || disarm(&urls));
    }
}

/// Clears the alarms and writes a key.
fn disarm(urls: &[String]) -> Option<()> {
    let store = Store::plain(urls);
    store.disarm().ok()?;
    store.put("after", "the alarm").ok().map(drop)
}

#[test]
#[ignore = "needs root and libfaketime: run `cargo xtask test`"]
fn history_is_linearizable_under_faults() {
    let seconds =
        std::env::var("K3SUP_TEST_TROUBLE_SECONDS").ok().map(|text| text.parse().unwrap());
    let lasts = Duration::from_secs(seconds.unwrap_or(30));
    let mut random = Random::new();
    let mut lab = Lab::new();
    let urls: Vec<String> = (1..=3).map(|member| lab.trio.url(member, 2379)).collect();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (is_over, last) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(0)));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|name| clients::client(urls.clone(), name, random.next(), Arc::clone(&is_over)))
        .map(|client| runtime.spawn(client))
        .collect();
    let event_count = Arc::new(AtomicUsize::new(0));
    let watchers: Vec<_> = (0..WATCHERS)
        .map(|_| {
            clients::watcher(
                urls.clone(),
                random.next(),
                Arc::clone(&last),
                Arc::clone(&event_count),
            )
        })
        .map(|watcher| runtime.spawn(watcher))
        .collect();
    let holders: Vec<_> = (0..HOLDERS)
        .map(|_| runtime.spawn(leases::holder(urls.clone(), random.next(), Arc::clone(&is_over))))
        .collect();
    let started = Instant::now();
    // A busy machine writes less between the faults, so it gets more time.
    let time_limit = || if event_count.load(SeqCst) > TOO_FEW_EVENTS { lasts } else { lasts * 10 };
    while started.elapsed() < time_limit() {
        lab.inject_fault(&mut random);
        std::thread::sleep(random.upto(Duration::from_millis(1500)));
    }
    is_over.store(true, SeqCst);
    let mut calls = Vec::new();
    for client in clients {
        calls.extend(runtime.block_on(client).unwrap());
    }
    let leases: usize = holders.into_iter().map(|holder| runtime.block_on(holder).unwrap()).sum();
    // This write ends the history.
    let revision = wait_for("a last write", || {
        runtime.block_on(async {
            let put = pb::PutRequest { key: "key/last".into(), ..Default::default() };
            let client = connect(&urls, None).unwrap();
            let asked =
                tokio::time::timeout(Duration::from_secs(5), client.kv.clone().put(put)).await;
            asked.ok()?.ok()?.into_inner().header.map(|header| header.revision)
        })
    });
    last.store(revision, SeqCst);
    let heard: Vec<_> =
        watchers.into_iter().map(|watcher| runtime.block_on(watcher).unwrap()).collect();
    for events in &heard {
        assert!(events.windows(2).all(|pair| pair[0].0 < pair[1].0), "events are out of order");
        assert!(*events == heard[0], "watchers received different events");
    }
    eprintln!(
        "{} calls, {} events, {WATCHERS} watchers, {leases} leases",
        calls.len(),
        heard[0].len()
    );
    assert!(heard[0].len() > TOO_FEW_EVENTS, "hardly anything was written");
    check::check(&calls, &heard[0]);
}
