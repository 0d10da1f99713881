//! Counts the running servers during an operation by pinging each one directly, bypassing the load
//! balancer. `/readyz` is not used, because it fails during an election even if all servers run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::fleet::Fleet;

/// A background probe of the servers.
pub struct AvailabilityProbe {
    over: Arc<AtomicBool>,
    thread: JoinHandle<Vec<AvailabilitySample>>,
}

/// One probe of all hosts.
#[derive(Debug)]
pub struct AvailabilitySample {
    /// The number of hosts that responded.
    pub count: usize,
    took: Duration,
}

impl AvailabilitySample {
    /// Returns whether the probe was fast enough to represent one instant. A slow probe can span
    /// the end of one host's restart and the start of the next, which are further apart than this
    /// limit.
    pub fn is_quick(&self) -> bool {
        self.took < Duration::from_millis(500)
    }
}

impl AvailabilityProbe {
    /// Starts probing `hosts` in parallel.
    pub fn start(fleet: &Fleet, hosts: &[&str]) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let done = Arc::clone(&over);
        let mut curl = fleet.network.command("curl");
        // Wait for a server that is running but slow.
        curl.args(["--silent", "--insecure", "--parallel", "--parallel-immediate"]);
        curl.args(["--max-time", "30", "--write-out", " %{http_code} "]);
        for host in hosts {
            curl.args(["--output", "/dev/null"]);
            curl.arg(format!("https://{}:6443/ping", fleet.machine(host).address));
        }
        let thread = std::thread::spawn(move || {
            let mut samples = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let started_at = Instant::now();
                // curl fails if a server is stopped, so its exit status is ignored.
                let output = curl.output().expect("curl runs");
                let took = started_at.elapsed();
                let count = String::from_utf8_lossy(&output.stdout).matches(" 200 ").count();
                samples.push(AvailabilitySample { count, took });
            }
            samples
        });
        Self { over, thread }
    }

    /// Stops probing and returns the samples.
    pub fn end(self) -> Vec<AvailabilitySample> {
        self.over.store(true, Ordering::Relaxed);
        self.thread.join().expect("the probe thread does not panic")
    }
}
