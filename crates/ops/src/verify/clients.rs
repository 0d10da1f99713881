//! The drill's clients, which write continuously and record which writes were acknowledged and
//! when. They are independent of the distribution.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use k3sup_rs_cluster::drill::DrillClientLog;
use k3sup_rs_core::error::Failure;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::Drill;
use crate::distribution::verify::StoreClient;
use crate::journal;

/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The state that all tasks of a drill share.
#[derive(Clone)]
pub(crate) struct DrillState {
    started_at: Instant,
    over: Arc<AtomicBool>,
    leaders: Arc<Mutex<LeaderHistory>>,
}

/// The leaders observed during a drill.
#[derive(Default)]
struct LeaderHistory {
    /// The newest term that any member reported.
    term: u64,
    /// The time at which each leader was first seen, and its member ID as in the cluster view.
    seen: Vec<(u64, String)>,
}

impl DrillState {
    /// Creates the state and starts the drill's clock.
    fn start() -> Self {
        Self { started_at: Instant::now(), over: Arc::default(), leaders: Arc::default() }
    }

    /// Returns the milliseconds since the drill started.
    pub(super) fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the drill has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Records the current leader. Ignores reports of an older term, which come from lagging
    /// members.
    pub(crate) fn record_leader(&self, term: u64, leader: String) {
        let mut leaders = self.leaders.lock();
        if term < leaders.term {
            return;
        }
        leaders.term = term;
        if leaders.seen.last().is_none_or(|(_, known)| *known != leader) {
            leaders.seen.push((self.elapsed_ms(), leader));
        }
    }
}

/// The clients of a drill.
pub(super) struct Clients {
    state: DrillState,
    writers: Vec<JoinHandle<(DrillClientLog, Vec<String>)>>,
    watcher: JoinHandle<()>,
}

/// The observations of the drill's clients.
pub(super) struct WriteLog {
    /// The write history of each client.
    pub(super) seen: Vec<DrillClientLog>,
    /// The acknowledged keys. The value of each is the key itself.
    pub(super) acknowledged: Vec<String>,
    /// The time at which each leader was first seen, and its member ID.
    pub(super) leaders: Vec<(u64, String)>,
}

impl Clients {
    /// Starts the writers and the task that watches the leader.
    pub(super) async fn start(drill: &Drill<'_>) -> Result<Self, Failure> {
        let (state, run) = (DrillState::start(), journal::now_unix_s());
        let workload = drill.workload;
        let watcher = workload.watch_leader(drill.inventory, drill.reach, state.clone()).await?;
        let mut routes = Vec::new();
        for route in workload.endpoints().routes() {
            let clients = route.targets.iter().map(|urls| workload.connect(urls));
            routes.push((clients.collect::<Result<Vec<_>, _>>()?, route.is_balanced));
        }
        let writers = routes.into_iter().enumerate().map(|(number, (clients, balanced))| {
            let seen = DrillClientLog { balanced, ..DrillClientLog::default() };
            tokio::spawn(write(clients, format!("{run}-{number}-"), seen, state.clone()))
        });
        let writers = writers.collect();
        Ok(Self { state, writers, watcher: tokio::spawn(watcher) })
    }

    /// Returns the state that the clients share.
    pub(super) fn state(&self) -> &DrillState {
        &self.state
    }

    /// Stops the clients and returns their observations.
    pub(super) async fn stop(self) -> WriteLog {
        self.state.over.store(true, Ordering::Relaxed);
        self.watcher.abort();
        let leaders = self.state.leaders.lock().seen.clone();
        let mut writes = WriteLog { seen: Vec::new(), acknowledged: Vec::new(), leaders };
        for writer in self.writers {
            let (seen, keys) = writer.await.unwrap_or_default();
            writes.seen.push(seen);
            writes.acknowledged.extend(keys);
        }
        writes
    }
}

/// Writes keys one after another, retrying each until it is acknowledged. Fails over to the next
/// endpoint after a failed write.
async fn write(
    clients: Vec<Box<dyn StoreClient>>,
    prefix: String,
    mut seen: DrillClientLog,
    state: DrillState,
) -> (DrillClientLog, Vec<String>) {
    let mut keys = Vec::new();
    let mut others = clients.iter().cycle();
    let Some(mut client) = others.next() else { return (seen, keys) };
    for number in 0_u64.. {
        let key = format!("{prefix}{number:010}");
        loop {
            if state.is_over() {
                return (seen, keys);
            }
            if client.put(&key).await {
                break;
            }
            seen.failed_ms.push(state.elapsed_ms());
            client = others.next().unwrap_or(client);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        seen.acknowledged_ms.push(state.elapsed_ms());
        keys.push(key);
        tokio::time::sleep(client.write_interval()).await;
    }
    (seen, keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_reports_from_older_terms_are_ignored() {
        let state = DrillState::start();
        for (term, leader) in [(2, "a"), (2, "a"), (3, "b"), (2, "a"), (3, "b"), (4, "a")] {
            state.record_leader(term, leader.to_owned());
        }
        let seen = state.leaders.lock().seen.clone();
        let names: Vec<&str> = seen.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "a"]);
    }
}
