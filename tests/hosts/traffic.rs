//! Background clients, `etcdctl` and `curl`, that send requests through the load balancer.

use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::fleet::Fleet;
use crate::support::{rest, shown};

/// A client that repeats one request.
struct Client {
    good: Arc<AtomicUsize>,
    failed: Arc<Mutex<Vec<FailedRequest>>>,
    thread: JoinHandle<()>,
}

/// A request that failed.
struct FailedRequest {
    /// The number of successful requests before this one.
    after: usize,
    said: String,
}

/// All clients.
pub struct Traffic {
    over: Arc<AtomicBool>,
    clients: Vec<(&'static str, Client)>,
}

impl Traffic {
    /// Starts the clients: `etcdctl` writes, and `curl` checks the cluster's health on both ports.
    pub fn start(fleet: &Fleet) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let bundle = fleet.bundle();
        let etcdctl = fleet.etcdctl_command("put traffic flows");
        let curl = |path: &str| {
            let mut curl = fleet.network.command("curl");
            curl.args(["--silent", "--show-error", "--fail", "--max-time", "60", "--cacert"]);
            curl.arg(bundle.join("ca.crt")).arg("--cert").arg(bundle.join("client.crt"));
            curl.arg("--key").arg(bundle.join("client.key"));
            curl.arg(format!("https://{}:{path}", fleet.machine("lb1").address));
            curl
        };
        // As in etcd, a plain `/health` fails while the leadership is being transferred.
        let health = curl("2379/health?serializable=true");
        let clients = vec![
            ("etcdctl", Client::start(etcdctl, "OK", &over)),
            ("curl, the store", Client::start(health, r#""health":"true""#, &over)),
            ("curl, the supervisor", Client::start(curl("6443/readyz"), "ok", &over)),
        ];
        Self { over, clients }
    }

    /// Waits until each client has had several more successful requests.
    #[track_caller]
    pub fn wait_for_progress(&self, when: &str) {
        for (name, client) in &self.clients {
            let before = client.good.load(Ordering::Relaxed);
            let started = Instant::now();
            while client.good.load(Ordering::Relaxed) < before + 8 {
                let hopeless = started.elapsed() > Duration::from_secs(600);
                assert!(!hopeless, "{name} gets no responses {when}: {:?}", client.last());
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Stops the clients. Asserts that none failed twice in a row, or more than `most` times.
    #[track_caller]
    pub fn end(self, most: usize) {
        self.over.store(true, Ordering::Relaxed);
        for (name, client) in self.clients {
            let good = client.good.load(Ordering::Relaxed);
            client.thread.join().expect("a client");
            let failed = client.failed.lock().expect("no panic");
            let said: Vec<_> = failed.iter().map(|failed| &failed.said).collect();
            eprintln!("{name}: {good} requests succeeded, {} failed: {said:#?}", failed.len());
            assert!(failed.len() <= most, "{name}: too many requests failed");
            let twice = failed.windows(2).any(|pair| pair[0].after == pair[1].after);
            assert!(!twice, "{name}: two consecutive requests failed");
        }
    }
}

impl Client {
    fn start(mut command: Command, expected: &'static str, over: &Arc<AtomicBool>) -> Self {
        let good = Arc::new(AtomicUsize::new(0));
        let failed = Arc::new(Mutex::new(Vec::new()));
        let (count, failures, over) = (Arc::clone(&good), Arc::clone(&failed), Arc::clone(over));
        let thread = std::thread::spawn(move || {
            while !over.load(Ordering::Relaxed) {
                let started_at = Instant::now();
                let output = command.output().expect("a client runs");
                if is_good(&output, expected) {
                    count.fetch_add(1, Ordering::Relaxed);
                    rest(started_at, 25);
                } else {
                    let (after, said) = (count.load(Ordering::Relaxed), shown(&output));
                    failures.lock().expect("no panic").push(FailedRequest { after, said });
                }
                // Leave CPU time to the processes under test.
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        Self { good, failed, thread }
    }

    /// Returns the output of the last failed request.
    fn last(&self) -> Option<String> {
        self.failed.lock().expect("no panic").last().map(|failed| failed.said.clone())
    }
}

fn is_good(output: &Output, expected: &str) -> bool {
    output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected)
}
