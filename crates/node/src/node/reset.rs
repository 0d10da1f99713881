//! `server --cluster-reset`: makes this server the only member of a new cluster, with the state
//! from a snapshot file or from its own data. It runs once, offline, and uses K3s's messages.
//!
//! The new data is built in `server/db/etcd-reset.part`, renamed to `etcd-reset` once it is fully
//! on disk, and swapped with the old data by two renames. An interrupted reset is completed by the
//! next reset or node start. The old data is never changed or deleted.
//!
//! If the control node is running a restore, the fence file (which keeps this server from starting
//! meanwhile) supplies the restore ID, the superseded clusters, and `stamp`, the timestamp in the
//! names of backup directories.

use std::path::{Path, PathBuf};
use std::{fs, io};

use k3sup_rs_cluster::fence::backup_dir_name;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_core::fs::{remove_dir_all, remove_file, sync_dir};
use k3sup_rs_core::limits::{CLIENT_PORT, PEER_PORT};
use k3sup_rs_core::pki::files;
use k3sup_rs_core::pki::tree::Authorities;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_store::raft::reset;
use k3sup_rs_store::raft::reset::{LoadedState, ResetSource};
use k3sup_rs_store::store::snapshot::SnapshotReader;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{ClusterId, Command, MemberRecord};

use super::config::ServerConfig;
use super::database::HashCheck;
use super::identity::{DataDir, MemberPhase, NodeMemberIdentity};
use super::join::{member_name, random_id, token_password};
use super::personal_access::withdrawals;
use super::records::{ClusterSettingsRecord, NodeRecord, SETTINGS, unix_now};
use super::snapshots::load::load;
use super::{bundle, fence, secrets};

/// The directory of complete data that is not yet in place.
const STAGED: &str = "etcd-reset";

/// The directory in which the new data is built.
const PART: &str = "etcd-reset.part";

/// K3s's marker that the membership was reset and the node has not started since.
const FLAG: &str = "reset-flag";

/// The replicated record of the clusters that this one superseded.
const SUPERSEDES: &str = "cluster/supersedes";

/// The least by which a reset raises the revision of a Kubernetes cluster, as etcd recommends.
const REVISION_BUMP_MIN: i64 = 1_000_000_000;

/// K3s's message at the end of a reset.
pub const DONE: &str = "Managed etcd cluster membership has been reset, restart without \
    --cluster-reset flag now. Backup and delete ${datadir}/server/db on each peer etcd server and \
    rejoin the nodes";

/// Performs the reset, and returns once the new data is durable and in place.
///
/// # Errors
/// Fails if the snapshot is unusable, the token does not match it, or a disk operation fails. The
/// existing data is unchanged.
pub fn run(config: &ServerConfig) -> Result<(), Failure> {
    if config.node.server.is_some() {
        return Err(Failure::new(
            ExitCode::BadInput,
            "cannot perform cluster-reset while server URL is set - remove server from configuration \
             before resetting",
        ));
    }
    let data = DataDir::new(&config.node.data_dir);
    files::create_private_directory(&data.db()).map_err(|error| to_failure(&error))?;
    let fence = fence::read(&data).map_err(|error| to_failure(&error))?;
    let stamp = fence.as_ref().map(|fence| fence.stamp().to_owned());
    let reset = ClusterReset {
        config,
        restore_id: fence.as_ref().map(|fence| fence.restore_id.clone()),
        supersedes: fence
            .iter()
            .flat_map(|fence| &fence.supersedes)
            .filter_map(parse_cluster_id)
            .collect(),
        stamp: stamp.unwrap_or_else(|| unix_now().to_string()),
        data,
    };
    reset.run()
}

/// Completes a reset that was interrupted after its data was fully written. Returns whether there
/// was one.
pub fn finish(data: &DataDir) -> io::Result<bool> {
    let stamp = fence::read(data)?.map(|fence| fence.stamp().to_owned());
    let staged = data.db().join(STAGED);
    if !staged.exists() {
        return Ok(false);
    }
    activate_staged_data(data, &stamp.unwrap_or_else(|| unix_now().to_string()))?;
    Ok(true)
}

/// Removes K3s's reset marker, once the node has started normally.
pub fn remove_reset_flag(data: &DataDir) -> io::Result<()> {
    remove_file(&data.db().join(FLAG))
}

struct ClusterReset<'a> {
    config: &'a ServerConfig,
    data: DataDir,
    /// The fence's restore ID, if the control node is running a restore.
    restore_id: Option<String>,
    /// The timestamp in the names of backups.
    stamp: String,
    supersedes: Vec<ClusterId>,
}

impl ClusterReset<'_> {
    fn run(&self) -> Result<(), Failure> {
        let flag = self.data.db().join(FLAG);
        let path = self.config.cluster_reset_restore_path.as_deref();
        // If the same restore is repeated, only its remaining steps run.
        let resumed = finish(&self.data).map_err(|error| to_failure(&error))?;
        let previous_identity = if self.data.has_damaged_identity() {
            None
        } else {
            self.data.read_identity().map_err(|error| to_failure(&error))?
        };
        let is_same_restore = previous_identity.as_ref().is_some_and(|identity| {
            identity.restore_id.is_some() && identity.restore_id == self.restore_id
        });
        if !(is_same_restore || resumed && self.restore_id.is_none()) {
            if path.is_none() && flag.exists() {
                return Err(Failure::new(
                    ExitCode::Error,
                    format!(
                        "Managed etcd cluster membership was previously reset, please remove the \
                         cluster-reset flag and start k3sup-rs normally. If you need to perform \
                         another cluster reset, you must first manually delete the file at {}",
                        flag.display()
                    ),
                ));
            }
            self.stage(path, previous_identity.as_ref())?;
            self.back_up_certificates().map_err(|error| to_failure(&error))?;
            activate_staged_data(&self.data, &self.stamp).map_err(|error| to_failure(&error))?;
        }
        files::write_private(&flag, b"").map_err(|error| to_failure(&error))?;
        tracing::info!("{DONE}");
        Ok(())
    }

    /// Builds the complete new data next to the old.
    fn stage(
        &self,
        path: Option<&Path>,
        previous: Option<&NodeMemberIdentity>,
    ) -> Result<(), Failure> {
        let part = self.data.db().join(PART);
        remove_dir_all(&part).map_err(|error| to_failure(&error))?;
        let loaded = self.load(path, previous)?;
        let settings = read_settings(&loaded.state)?;
        let secret = self.check_token(settings.as_ref())?;
        let member_id = random_id().map_err(|error| to_failure(&error))?;
        let identity = NodeMemberIdentity {
            cluster_id: random_id().map_err(|error| to_failure(&error))?,
            member_id,
            member_name: member_name(&self.config.node.name, member_id),
            phase: MemberPhase::Joining,
            supersedes: self.superseded(&loaded, previous),
            restore_id: self.restore_id.clone(),
        };
        let member = MemberRecord {
            id: member_id,
            name: identity.member_name.clone(),
            peer_urls: vec![self.config.url(PEER_PORT)],
            client_urls: vec![self.config.url(CLIENT_PORT)],
        };
        let mut changes = changes(&loaded, &identity).map_err(|error| to_failure(&error))?;
        let has_kubernetes =
            settings.as_ref().is_some_and(|settings| settings.kubernetes_keys.is_some());
        if has_kubernetes || self.config.node.kubernetes.is_some() {
            if path.is_some() {
                changes.extend(withdrawals(&loaded.state).map_err(|error| to_failure(&error))?);
            }
            changes.push(bump_revision(&loaded));
        }
        if settings.is_none() {
            // A snapshot from etcd has no cluster settings, so create them as for a new cluster.
            let settings = ClusterSettingsRecord::for_new_cluster(self.config, &secret)
                .map_err(|error| to_failure(&error))?;
            let value = serde_json::to_vec(&settings).map_err(|error| to_failure(&error))?;
            let (key, value) = (SETTINGS.to_owned(), Some(value.into()));
            changes.push(Command::SystemPut { key, value, expect: None });
        }
        let write = || {
            let (cluster, members) = (identity.cluster_id, [member.clone()]);
            let revision = reset::write(&loaded, &part, cluster, &members, member_id, changes)?;
            let staged = StagedDir(&part);
            staged.write_identity(&identity)?;
            sync_tree(&part)?;
            fs::rename(&part, self.data.db().join(STAGED))?;
            sync_dir(&self.data.db())?;
            Ok::<_, io::Error>(revision)
        };
        let revision = write().map_err(|error| to_failure(&error))?;
        let previous = match loaded.cluster {
            0 => "the data from etcd".to_owned(),
            cluster => format!("cluster {cluster:x}"),
        };
        tracing::info!(
            "{previous} at revision {revision} becomes cluster {:x} with member {}",
            identity.cluster_id,
            identity.member_name
        );
        // Free the state in the background: the cluster is down until this process exits, and the
        // exit need not wait for it.
        std::thread::spawn(|| drop(loaded));
        Ok(())
    }

    fn load(
        &self,
        path: Option<&Path>,
        previous_identity: Option<&NodeMemberIdentity>,
    ) -> Result<LoadedState, Failure> {
        if let Some(path) = path {
            let metadata = fs::metadata(path).map_err(|_| {
                let message = format!("etcd: snapshot path does not exist: {}", path.display());
                Failure::new(ExitCode::BadInput, message)
            })?;
            if !metadata.is_file() {
                let message = format!(
                    "etcd: snapshot path must be a file, not a directory: {}",
                    path.display()
                );
                return Err(Failure::new(ExitCode::BadInput, message));
            }
            return load(path, HashCheck::IfThere);
        }
        if self.data.has_damaged_identity() {
            let store = self.data.store();
            let source = ResetSource::Data(&store, cluster_of_snapshots(&store)?);
            return reset::load(source).map_err(|error| to_failure(&error));
        }
        let Some(identity) = previous_identity else {
            return Err(Failure::new(
                ExitCode::BadInput,
                format!("there is nothing to reset: {} has no data", self.data.db().display()),
            )
            .hint("give --cluster-reset-restore-path to start from a snapshot"));
        };
        let source = ResetSource::Data(&self.data.store(), identity.cluster_id);
        reset::load(source).map_err(|error| to_failure(&error))
    }

    /// Returns the secret, which must match the one that the state was written with. Also creates
    /// the CAs and token of a server without data.
    fn check_token(&self, settings: Option<&ClusterSettingsRecord>) -> Result<Secret, Failure> {
        let stored_token =
            files::read_private(&self.data.token()).map_err(|error| to_failure(&error))?;
        let configured_token = self.config.node.token.as_ref().map(token_password);
        let stored_token = stored_token.map(|text| token_password(&Secret::new(text.trim())));
        let matches_snapshot = |secret: &Secret| {
            settings.is_none_or(|settings| secrets::matches(&settings.server_secret, secret))
        };
        // Also try the token on disk, because the configured one may predate or postdate a
        // rotation.
        let secrets = || configured_token.iter().chain(&stored_token);
        if secrets().next().is_none() {
            return Err(Failure::new(
                ExitCode::BadInput,
                "the token of the snapshot's cluster is needed, and this server has none",
            )
            .hint("give --token-file"));
        }
        let Some(secret) = secrets().find(|secret| matches_snapshot(secret)) else {
            return Err(Failure::new(
                ExitCode::BadInput,
                "the token is not the one that the cluster had when the snapshot was taken",
            )
            .hint("a snapshot from before a token rotation needs the token of that time"));
        };
        let authorities = self.authorities()?;
        // The snapshot's cluster may have a different agent token.
        bundle::forget_agent_token(&self.data).map_err(|error| to_failure(&error))?;
        bundle::write_token(&self.data, authorities.server.certificate(), secret)
            .map_err(|error| to_failure(&error))?;
        Ok(secret.clone())
    }

    fn authorities(&self) -> Result<Authorities, Failure> {
        let tree = self.data.tree();
        tree.prepare().map_err(|error| to_failure(&error))?;
        if let Some(authorities) = tree.authorities().map_err(|error| to_failure(&error))? {
            return Ok(authorities);
        }
        tree.create_authorities().map_err(|error| to_failure(&error))
    }

    /// Returns all clusters that the new one supersedes.
    fn superseded(
        &self,
        loaded: &LoadedState,
        previous_identity: Option<&NodeMemberIdentity>,
    ) -> Vec<ClusterId> {
        let mut all: Vec<ClusterId> = self.supersedes.clone();
        all.extend(superseded_clusters(&loaded.state));
        all.extend(previous_identity.iter().flat_map(|identity| identity.supersedes.clone()));
        all.extend(previous_identity.map(|identity| identity.cluster_id));
        // An etcd database does not record its cluster ID.
        all.extend(Some(loaded.cluster).filter(|cluster| *cluster != 0));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Backs up the certificates, as K3s does.
    fn back_up_certificates(&self) -> io::Result<()> {
        let backup_dir = self.data.path().join(format!("server/tls-{}", self.stamp));
        if backup_dir.exists() {
            return Ok(());
        }
        tracing::info!(
            "Cluster reset: backing up certificates directory to {}",
            backup_dir.display()
        );
        let part = backup_dir.with_extension("part");
        remove_dir_all(&part)?;
        copy_tree(self.data.tree().root(), &part)?;
        fs::rename(&part, &backup_dir)
    }
}

/// Returns the cluster that the Raft snapshots in `store` name, or 0 if the log has all the data.
fn cluster_of_snapshots(store: &Path) -> Result<ClusterId, Failure> {
    let entries = fs::read_dir(store.join("snap")).into_iter().flatten().flatten();
    let paths = entries.map(|it| it.path()).filter(|it| it.extension() == Some("snap".as_ref()));
    let Some(path) = paths.max() else { return Ok(0) };
    Ok(SnapshotReader::open(&path).map_err(|error| to_failure(&error))?.info().header.cluster_id)
}

/// Returns the clusters from which `state` was restored, or which a restore replaced with it.
pub(super) fn superseded_clusters(state: &State) -> Vec<ClusterId> {
    let recorded: Option<Vec<String>> = state.system(SUPERSEDES).and_then(|json| parse(&json));
    recorded.iter().flatten().filter_map(parse_cluster_id).collect()
}

/// Returns the cluster's settings. Unreadable ones must not be replaced like missing ones, because
/// they hold the key that decrypts Secrets.
fn read_settings(state: &State) -> Result<Option<ClusterSettingsRecord>, Failure> {
    let unreadable = || {
        Failure::new(ExitCode::BadInput, "cannot read the cluster settings in the data to restore")
            .hint("use the version of k3sup-rs that wrote them, or another snapshot")
    };
    state.system(SETTINGS).map(|json| parse(&json).ok_or_else(unreadable)).transpose()
}

/// The staging directory, which has the layout of a store directory.
struct StagedDir<'a>(&'a Path);

impl StagedDir<'_> {
    fn write_identity(&self, identity: &NodeMemberIdentity) -> io::Result<()> {
        files::write_private(&self.0.join("name"), identity.member_name.as_bytes())?;
        let text = serde_json::to_vec_pretty(identity).map_err(io::Error::other)?;
        files::write_private(&self.0.join("identity.json"), &text)
    }
}

/// Raises the revision above any that a client has seen, by setting it to the time in microseconds,
/// and returns the command that compacts all earlier ones. Kubernetes clients then list their objects
/// again, instead of keeping caches from before the reset.
fn bump_revision(loaded: &LoadedState) -> Command {
    let now = i64::try_from(unix_now().saturating_mul(1_000_000)).unwrap_or(0);
    // The minimum covers a clock that is behind that of an earlier reset.
    loaded.state.bump_revision((now - loaded.state.revision()).max(REVISION_BUMP_MIN));
    Command::Compact { revision: loaded.state.revision() }
}

/// Returns the commands that adapt the state: the previous servers are removed, because each joins
/// as a new member.
fn changes(loaded: &LoadedState, identity: &NodeMemberIdentity) -> io::Result<Vec<Command>> {
    let mut changes = Vec::new();
    let mut put = |key: String, value| {
        changes.push(Command::SystemPut { key, value, expect: None });
    };
    for (key, value) in loaded.state.system_prefix("nodes/") {
        let node: Option<NodeRecord> = parse(&value);
        if node.is_some_and(|node| node.is_server()) {
            put(key, None);
        }
    }
    for (key, _) in loaded.state.system_prefix("heartbeats/") {
        put(key, None);
    }
    let ids: Vec<String> = identity.supersedes.iter().map(|id| format!("{id:x}")).collect();
    put(SUPERSEDES.to_owned(), Some(serde_json::to_vec(&ids).map_err(io::Error::other)?.into()));
    Ok(changes)
}

/// Moves the old data aside and the staged data into place.
fn activate_staged_data(data: &DataDir, stamp: &str) -> io::Result<()> {
    let old = data.store();
    if old.exists() {
        let backup_dir = unused_path(data.db().join(backup_dir_name(stamp)));
        fs::rename(&old, &backup_dir)?;
        sync_dir(&data.db())?;
        tracing::info!("Pre-restore etcd database moved to {}", backup_dir.display());
    }
    fs::rename(data.db().join(STAGED), &old)?;
    sync_dir(&data.db())
}

/// Returns `path`, with a numeric suffix if it already exists.
fn unused_path(path: PathBuf) -> PathBuf {
    let numbered = |n: u32| PathBuf::from(format!("{}.{n}", path.display()));
    if !path.exists() {
        return path;
    }
    (1..1000).map(numbered).find(|path| !path.exists()).unwrap_or(path)
}

#[expect(clippy::ptr_arg, reason = "it is passed to iterator adapters over `&String`")]
fn parse_cluster_id(text: &String) -> Option<ClusterId> {
    ClusterId::from_str_radix(text, 16).ok()
}

fn parse<T: serde::de::DeserializeOwned>(json: &[u8]) -> Option<T> {
    serde_json::from_slice(json).ok()
}

fn sync_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            fs::File::open(entry.path())?.sync_all()?;
        }
    }
    sync_dir(path)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    files::create_private_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            files::write_private(&target, &fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

fn to_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(ExitCode::Error, chain(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_settings_do_not_count_as_missing() {
        let state = State::new();
        assert!(read_settings(&state).unwrap().is_none());
        let (key, value) = (SETTINGS.to_owned(), Some(r#"{"server_secret":2}"#.into()));
        state.apply(1, 1, Command::SystemPut { key, value, expect: None }).unwrap();
        assert!(read_settings(&state).is_err());
    }
}
