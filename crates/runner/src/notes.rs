//! What a run keeps on a host for other runs: the operators' lock, and marks of handlers that are owed.

use super::context::Context;
use super::host::HostRun;
use k3sup_rs_cluster::protocol::{LockHolder, Observed, Read};

/// Where root's lock is, under the host's root.
pub(super) const LOCK: &str = "/run/k3sup-rs/lock";

/// Where root's marks are.
const MARKS: &str = "/var/lib/k3sup-rs/pending";

/// Where another user has both, under its home.
const PRIVATE: &str = "/.local/state/k3sup-rs";

/// Longest lock file that is looked at, in bytes.
pub(super) const HOLDER_BYTES_MAX: u64 = 4096;

/// Where they are on one host, and what other runs had left there.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The lock's file; empty until the host was looked at.
    pub(super) lock: String,
    /// The directory of marks.
    pub(super) directory: String,
    pub(super) holder: Option<LockHolder>,
    /// Names of the marks' files.
    pub(super) marks: Vec<String>,
}

impl Notes {
    /// Whether it is known where they are.
    pub(super) fn is_placed(&self) -> bool {
        !self.lock.is_empty()
    }

    /// What is read to know them.
    pub(super) fn reads(&self) -> Vec<Read> {
        vec![
            Read::Directory { path: self.directory.clone() },
            Read::File { path: self.lock.clone(), bytes_max: HOLDER_BYTES_MAX },
        ]
    }
}

impl HostRun {
    /// Decides where they are, by the facts that were just read.
    pub(super) fn place_notes(&mut self) {
        let Some(facts) = self.facts() else { return };
        let is_roots = facts.is_root || self.writes_as().is_some_and(|user| user == "root");
        let (root, home) = (self.root(), &facts.machine.home);
        (self.notes.lock, self.notes.directory) = if is_roots || facts.lab_root.is_some() {
            (format!("{root}{LOCK}"), format!("{root}{MARKS}"))
        } else {
            (format!("{home}{PRIVATE}/lock"), format!("{home}{PRIVATE}/pending"))
        };
    }

    /// Before the first change: takes in what other runs left. It costs no round trip where it was read
    /// with all else.
    pub(super) async fn read_notes(&mut self, context: &Context<'_>) {
        if self.out || !self.notes.is_placed() {
            return;
        }
        let reads = self.notes.reads();
        let mut seen: Vec<Observed> =
            reads.iter().filter_map(|read| self.world.peek(read).cloned()).collect();
        self.forget_reads(&reads);
        if seen.len() < reads.len() {
            // Who cannot read them learns why when the lock is taken.
            let answers = self.looks(context, self.writes_as().as_deref(), reads).await;
            seen = answers.into_iter().flatten().flatten().collect();
        }
        for observed in seen {
            match observed {
                Observed::Names(Some(names)) => self.notes.marks = names,
                Observed::File(Some(text)) => {
                    self.notes.holder = serde_json::from_slice(&text).ok();
                }
                _ => {}
            }
        }
    }
}
