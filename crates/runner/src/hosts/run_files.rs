//! The state that a run stores on a host for other runs: the operation lock and the markers of
//! pending handlers.

use k3sup_rs_protocol::{LockHolder, Read, ReadResult};

use super::host::HostRun;
use crate::context::RunContext;

/// The path of root's lock, relative to the host's root directory.
pub const LOCK_PATH: &str = "/run/k3sup-rs/lock";

/// The directory of root's handler markers.
const MARKER_DIR: &str = "/var/lib/k3sup-rs/pending";

/// The directory that holds another user's lock and markers, relative to that user's home.
const USER_STATE_DIR: &str = "/.local/state/k3sup-rs";

/// The maximum size of a lock file to read, in bytes.
pub(crate) const HOLDER_BYTES_MAX: u64 = 4096;

/// The locations of the lock and markers on a host, and what other runs left there.
#[derive(Debug, Default)]
pub struct HostRunFiles {
    /// The path of the lock file, which is empty until the host has been observed.
    pub lock: String,
    /// The directory of handler markers.
    pub directory: String,
    pub(crate) holder: Option<LockHolder>,
    /// The file names of the markers.
    pub markers: Vec<String>,
}

impl HostRunFiles {
    /// Returns whether the locations have been determined.
    pub fn has_paths(&self) -> bool {
        !self.lock.is_empty()
    }

    /// Returns the reads that fetch the markers and the lock.
    pub fn reads(&self) -> Vec<Read> {
        vec![
            Read::Directory { path: self.directory.clone() },
            Read::File { path: self.lock.clone(), bytes_max: HOLDER_BYTES_MAX },
        ]
    }
}

impl HostRun {
    /// Determines the locations of the lock and markers from the facts that were just read. On a
    /// lab host (a simulated host), they are below `lab_root`, the directory that acts as its `/`.
    pub fn locate_run_files(&mut self) {
        let Some(facts) = self.facts() else { return };
        let runs_as_root = facts.is_root || self.writing_user().is_some_and(|user| user == "root");
        let (root, home) = (self.lab_root(), &facts.machine.home);
        (self.run_files.lock, self.run_files.directory) =
            if runs_as_root || facts.lab_root.is_some() {
                (format!("{root}{LOCK_PATH}"), format!("{root}{MARKER_DIR}"))
            } else {
                (format!("{home}{USER_STATE_DIR}/lock"), format!("{home}{USER_STATE_DIR}/pending"))
            };
    }

    /// Loads the lock and markers that other runs left, before the first change. This needs no
    /// round trip if they were part of the initial reads.
    pub async fn read_run_files(&mut self, context: &RunContext<'_>) {
        if self.is_out || !self.run_files.has_paths() {
            return;
        }
        let reads = self.run_files.reads();
        let mut results: Vec<ReadResult> =
            reads.iter().filter_map(|read| self.host_state.peek(read).cloned()).collect();
        self.invalidate_reads(&reads);
        if results.len() < reads.len() {
            // A read error is reported later, when the lock is acquired.
            let responses =
                self.read_all_uncached(context, self.writing_user().as_deref(), reads).await;
            results = responses.into_iter().flatten().flatten().collect();
        }
        for observed in results {
            match observed {
                ReadResult::Names(Some(names)) => self.run_files.markers = names,
                ReadResult::File(Some(text)) => {
                    self.run_files.holder = serde_json::from_slice(&text).ok();
                }
                _ => {}
            }
        }
    }
}
