//! Measures for how long the virtual IP accepts no connections.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, HOSTS};
use crate::machines::Network;

pub(crate) const ADDRESS: &str = "10.77.0.10";

const INTERVAL: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
const GAP_MAX: Duration = Duration::from_secs(60);

/// Runs `work`, and also returns the longest time between two connections, in seconds.
pub(crate) fn longest_gap<T>(network: &Network, work: impl FnOnce() -> T) -> (T, f64) {
    /// Ends the client even if `work` panics.
    struct Finished<'a>(&'a AtomicBool);
    impl Drop for Finished<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| connect_until(network, &is_finished));
        let result = {
            let _finished = Finished(&is_finished);
            work()
        };
        (result, client.join().unwrap().as_secs_f64())
    })
}

/// Ends with the first connection that is made after `is_finished` was set.
fn connect_until(network: &Network, is_finished: &AtomicBool) -> Duration {
    network.enter();
    let endpoint = SocketAddr::new(ADDRESS.parse().unwrap(), 6443);
    let (mut connected_at, mut longest) = (Instant::now(), Duration::ZERO);
    loop {
        let is_last = is_finished.load(Ordering::Relaxed);
        if TcpStream::connect_timeout(&endpoint, CONNECT_TIMEOUT).is_ok() {
            longest = longest.max(connected_at.elapsed());
            connected_at = Instant::now();
            if is_last {
                return longest;
            }
        }
        assert!(connected_at.elapsed() < GAP_MAX, "the virtual IP does not answer");
        sleep(INTERVAL);
    }
}

/// Disconnects the server that holds the address, and returns the gap.
pub(crate) fn gap_after_losing_the_holder(cluster: &Cluster) -> f64 {
    let fleet = &cluster.fleet;
    let holds = |host: &&str| fleet.on(host, "ip -o address").contains(&format!(" {ADDRESS}/"));
    let holder = HOSTS[..3].iter().map(|it| it.0).find(holds).expect("a holder");
    longest_gap(&fleet.network, || fleet.network.cable(fleet.machine(holder), false)).1
}
