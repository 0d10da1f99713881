//! Creates the data directory of a new cluster's member from a snapshot, offline, like
//! `etcdutl snapshot restore`.

use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::fs::{remove_dir_all, sync_dir};
use k3sup_rs_core::pki::files;
use k3sup_rs_store::raft::reset::{self, LoadedState};
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command, Revision};

use super::config::Config;
use super::data::{DataDir, EtcdMemberIdentity, STAGING_DIR};
use super::server::new_cluster_identity;
use super::upstream;
use crate::node::database::HashCheck;
use crate::node::snapshots::load::load;

/// The options of a restore.
#[derive(Clone, Debug)]
pub struct EtcdRestoreOptions {
    /// The snapshot, from etcd, K3s or k3sup-rs.
    pub snapshot: PathBuf,
    /// Whether to verify the snapshot's trailing hash.
    pub check: HashCheck,
    /// The amount to add to the revision, so that clients that saw later revisions than the
    /// snapshot's never see one reused.
    pub bump: Revision,
    /// Whether to compact everything before the last revision, which forces earlier watchers to
    /// restart.
    pub compact: bool,
}

impl EtcdRestoreOptions {
    /// Creates the data directory of the member that `config` describes, and returns the revision.
    /// All members in `config` must be restored from the same snapshot; they form a new cluster
    /// when started. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if data already exists or the snapshot is unusable.
    pub fn run(&self, config: &Config) -> Result<Revision, Failure> {
        check_empty(&config.data_dir)?;
        let loaded = load(&self.snapshot, self.check)?;
        loaded.state.bump_revision(self.bump);
        let identity = new_cluster_identity(config);
        let mut changes = delete_system_records(&loaded.state);
        if self.compact {
            changes.push(Command::Compact { revision: loaded.state.revision() });
        }
        let data = DataDir::new(&config.data_dir);
        let staging = config.data_dir.join(STAGING_DIR);
        let write = || {
            files::create_private_directory(&config.data_dir)?;
            let revision = write_member(&loaded, identity, changes, &staging)?;
            std::fs::rename(&staging, data.member_dir())?;
            sync_dir(&config.data_dir)?;
            Ok::<_, std::io::Error>(revision)
        };
        write().map_err(|error| Failure::new(ExitCode::Error, chain(&error)))
    }
}

/// Converts a data directory that etcd's own `snapshot restore` made, keeping the original. Does
/// nothing for any other directory. Blocks on disk I/O.
pub(super) fn convert_upstream_restore(dir: &Path) -> Result<(), Failure> {
    let data = DataDir::new(dir);
    let Some(identity) = upstream::restored_identity(&data.member_dir()) else { return Ok(()) };
    // etcd verified the snapshot's hash and removed it.
    let loaded = load(&data.upstream_database(), HashCheck::IfThere)?;
    let staging = dir.join(STAGING_DIR);
    let backup = remove_dir_all(&staging)
        .and_then(|()| write_member(&loaded, identity, Vec::new(), &staging))
        .and_then(|_| data.replace_member_dir())
        .map_err(|error| Failure::new(ExitCode::Error, format!("{}: {error}", dir.display())))?;
    tracing::info!(kept = %backup.display(), "converted the data directory that etcd restored");
    Ok(())
}

/// Writes the files of a new cluster's member into `dir`, and returns the revision.
fn write_member(
    loaded: &LoadedState,
    identity: EtcdMemberIdentity,
    changes: Vec<Command>,
    dir: &Path,
) -> std::io::Result<Revision> {
    let EtcdMemberIdentity { cluster, member, ref initial, .. } = identity;
    let revision = reset::write(loaded, dir, cluster, initial, member, changes)?;
    DataDir::write_into(dir, &identity.restored())?;
    Ok(revision)
}

/// Checks that the directory is empty. Leftovers of an interrupted restore are allowed and are
/// removed.
fn check_empty(dir: &Path) -> Result<(), Failure> {
    let is_staging_dir = |entry: std::io::Result<std::fs::DirEntry>| {
        entry.is_ok_and(|entry| entry.file_name() == STAGING_DIR)
    };
    let is_empty = match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.all(is_staging_dir),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if is_empty {
        return remove_dir_all(&dir.join(STAGING_DIR))
            .map_err(|error| Failure::new(ExitCode::Error, format!("{}: {error}", dir.display())));
    }
    let message = format!("data-dir \"{}\" not empty or could not be read", dir.display());
    Err(Failure::new(ExitCode::Refused, message)
        .hint("specify another --data-dir that is empty or does not exist"))
}

/// Returns the commands that delete the system records of a server cluster, which do not apply to a
/// stand-alone member.
fn delete_system_records(state: &State) -> Vec<Command> {
    let records = state.system_prefix("").into_iter();
    records.map(|(key, _)| Command::SystemPut { key, value: None, expect: None }).collect()
}
