//! Loads a state from any kind of snapshot file: from k3sup-rs, etcd or K3s, optionally in a zip
//! archive.

use std::path::Path;

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_store::raft::reset;
use k3sup_rs_store::raft::reset::{LoadedState, ResetSource};

use super::super::database::{self, HashCheck};
use super::inspect::content;

/// Reads and fully verifies the state in the snapshot `path`. `check` applies only to etcd files;
/// k3sup-rs snapshots have internal checksums. Blocks on disk I/O.
///
/// # Errors
/// Fails if the file is not a snapshot, is corrupt, or cannot be read.
pub fn load(path: &Path, check: HashCheck) -> Result<LoadedState, Failure> {
    let file = content(path).map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
    if database::is_bolt_file(&file) {
        return database::load(&file, check).map_err(|error| {
            Failure::new(ExitCode::Error, format!("{}: {}", path.display(), chain(&error)))
        });
    }
    reset::load(ResetSource::Snapshot(&file, path))
        .map_err(|error| Failure::new(ExitCode::Error, chain(&error)))
}
