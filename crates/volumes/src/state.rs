//! The node's record of its backups, and the lock that guards it. `docs/storage.md` has the format.

use std::fs::File;

use k3sup_rs_core::fs::{create_private_dir, write_atomic};
use serde::{Deserialize, Serialize};

use crate::{Backup, Config, Result, Volume, at, now_unix_s};

const FILE: &str = "state.json";

/// The time that a scheduled backup may take before it counts as overdue, in seconds.
const GRACE_SECONDS: u64 = 3600;

/// The results of a node's last runs. Losing them loses no backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// A random ID of this installation.
    pub(crate) writer: String,
    /// A digest of the location at which the repository was last opened.
    pub(crate) repository: String,
    /// The start of the last run for all volumes.
    pub(crate) run_unix_s: u64,
    /// The time at which the repository was last pruned and checked.
    pub(crate) maintained_unix_s: u64,
    /// Whether a check has found damage in the repository, and no complete one has passed since.
    pub is_damaged: bool,
    /// Whether this run could not list the repository.
    #[serde(skip)]
    pub(crate) lacks_repository: bool,
    /// The failures of the last run that concern no single volume.
    pub problems: Vec<String>,
    /// The volumes that the node had at that time.
    pub volumes: Vec<VolumeState>,
}

/// The result of a volume's last backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeState {
    /// The volume.
    pub volume: Volume,
    /// The last complete backup.
    pub last: Option<Backup>,
    /// The time after which `last` is too old, in seconds since the Unix epoch.
    pub overdue_unix_s: Option<u64>,
    /// The reason why the last attempt failed.
    pub failure: Option<String>,
    /// The reasons to doubt `last`.
    pub warnings: Vec<String>,
    /// Whether the volume has been seen without its files since `last`.
    pub(crate) was_empty: bool,
}

impl NodeState {
    /// The failure of every volume while the repository is damaged: a new backup may refer to the lost data.
    pub const DAMAGE: &str = "the node's repository is damaged; repair it as `restic check --read-data` advises, and run `k3sup-rs volume backup`";

    pub(crate) fn read(config: &Config) -> Self {
        let text = std::fs::read(config.directory.join(FILE)).unwrap_or_default();
        let mut state: Self = serde_json::from_slice(&text).unwrap_or_default();
        if state.writer.is_empty() {
            (state.writer, state.maintained_unix_s) =
                (hex::encode(rand::random::<[u8; 8]>()), now_unix_s());
        }
        for volume in &mut state.volumes {
            volume.overdue_unix_s = volume.last.as_ref().and_then(|it| overdue_after(config, it));
        }
        state
    }

    pub(crate) fn write(&self, config: &Config) -> Result<()> {
        let path = config.directory.join(FILE);
        write_atomic(&path, serde_json::json!(self).to_string().as_bytes()).map_err(at(&path))
    }
}

fn overdue_after(config: &Config, backup: &Backup) -> Option<u64> {
    let due = config.next_after(backup.created_unix_s)?;
    // A frequent schedule is overdue after three missed times.
    Some(due + GRACE_SECONDS.min(2 * config.next_after(due)?.saturating_sub(due)).max(60))
}

/// Waits until no other backup or restore runs on this node. The lock ends when the file is closed.
pub(crate) fn lock(config: &Config) -> Result<File> {
    let directory = &config.directory;
    let file = create_private_dir(directory)
        .and_then(|()| File::open(directory))
        .map_err(at(directory))?;
    file.lock().map_err(at(directory))?;
    config.report_progress("");
    Ok(file)
}
