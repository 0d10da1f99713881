//! The clients of the failure drill (`verify`), which write continuously and record which writes
//! were acknowledged and when. They are independent of the distribution.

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
    finished: Arc<AtomicBool>,
    leaders: Arc<Mutex<LeaderHistory>>,
}

/// The leaders observed during a drill.
#[derive(Default)]
struct LeaderHistory {
    /// The newest term that any member reported.
    term: u64,
    /// The time at which each leader was first seen, and its member ID as in the cluster view.
    changes: Vec<(u64, String)>,
}

impl DrillState {
    /// Creates the state and starts the drill's clock.
    fn start() -> Self {
        Self { started_at: Instant::now(), finished: Arc::default(), leaders: Arc::default() }
    }

    /// Returns the milliseconds since the drill started.
    pub(super) fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the drill has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.finished.load(Ordering::Relaxed)
    }

    /// Records the current leader. Ignores reports of an older term, which come from lagging
    /// members.
    pub(crate) fn record_leader(&self, term: u64, leader: String) {
        let mut leaders = self.leaders.lock();
        if term < leaders.term {
            return;
        }
        leaders.term = term;
        if leaders.changes.last().is_none_or(|(_, last_leader)| *last_leader != leader) {
            leaders.changes.push((self.elapsed_ms(), leader));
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
    pub(super) client_logs: Vec<DrillClientLog>,
    /// The acknowledged keys. The value of each is the key itself.
    pub(super) acknowledged: Vec<String>,
    /// The time at which each leader was first seen, and its member ID.
    pub(super) leaders: Vec<(u64, String)>,
}

impl Clients {
    /// Starts the writers and the task that watches the leader.
    pub(super) async fn start(drill: &Drill<'_>) -> Result<Self, Failure> {
        let (state, run_id) = (DrillState::start(), journal::now_unix_s());
        let workload = drill.workload;
        let watcher =
            workload.watch_leader(drill.inventory, drill.connector, state.clone()).await?;
        let mut routes = Vec::new();
        for route in workload.endpoints().routes() {
            let clients = route.targets.iter().map(|urls| workload.connect(urls));
            routes.push((clients.collect::<Result<Vec<_>, _>>()?, route.is_balanced));
        }
        let writers = routes.into_iter().enumerate().map(|(number, (clients, balanced))| {
            let client_log = DrillClientLog { balanced, ..DrillClientLog::default() };
            tokio::spawn(write_until_finished(
                clients,
                format!("{run_id}-{number}-"),
                client_log,
                state.clone(),
            ))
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
        self.state.finished.store(true, Ordering::Relaxed);
        self.watcher.abort();
        let leaders = self.state.leaders.lock().changes.clone();
        let mut writes = WriteLog { client_logs: Vec::new(), acknowledged: Vec::new(), leaders };
        for writer in self.writers {
            let (client_log, keys) = writer.await.unwrap_or_default();
            writes.client_logs.push(client_log);
            writes.acknowledged.extend(keys);
        }
        writes
    }
}

/// Writes keys one after another, retrying each until it is acknowledged. Fails over to the next
/// endpoint after a failed write.
async fn write_until_finished(
    clients: Vec<Box<dyn StoreClient>>,
    prefix: String,
    mut client_log: DrillClientLog,
    state: DrillState,
) -> (DrillClientLog, Vec<String>) {
    let mut keys = Vec::new();
    let mut client_cycle = clients.iter().cycle();
    let Some(mut client) = client_cycle.next() else { return (client_log, keys) };
    for number in 0_u64.. {
        let key = format!("{prefix}{number:010}");
        loop {
            if state.is_over() {
                return (client_log, keys);
            }
            if client.put(&key).await {
                break;
            }
            client_log.failed_ms.push(state.elapsed_ms());
            client = client_cycle.next().unwrap_or(client);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        client_log.acknowledged_ms.push(state.elapsed_ms());
        keys.push(key);
        tokio::time::sleep(client.write_interval()).await;
    }
    (client_log, keys)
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
        let seen = state.leaders.lock().changes.clone();
        let names: Vec<&str> = seen.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "a"]);
    }
}
