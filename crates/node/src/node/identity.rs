//! The member identity stored in a data directory, and the directory's layout.
//!
//! The executor and the startup code read it without a running node. The identity is written before
//! the member first contacts a peer, so that an interrupted start is resumed rather than repeated.

use std::io;
use std::path::{Path, PathBuf};

use k3sup_rs_core::pki::{TlsDirectory, files, token};
use k3sup_rs_protocol::view::{Datastore, DiskView};
use k3sup_rs_store::store::types::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};

/// The lifecycle phase of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberPhase {
    /// The member is creating a new cluster; the store may still be empty.
    Bootstrapping,
    /// The member was accepted by a cluster; the store may still be empty.
    Joining,
    /// The member has been ready at least once.
    Member,
}

/// The identity of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMemberIdentity {
    /// The cluster ID.
    #[serde(with = "hex_number")]
    pub cluster_id: ClusterId,
    /// The member ID.
    #[serde(with = "hex_number")]
    pub member_id: MemberId,
    /// Member name (`<node>-<8 hex>`).
    pub member_name: String,
    /// The lifecycle phase.
    pub phase: MemberPhase,
    /// The clusters that this one superseded through a restore or reset.
    #[serde(default, with = "hex_numbers", skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<ClusterId>,
    /// The restore or reset that created this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_id: Option<String>,
}

/// The newest identity format that this version can read. A file without a format field has the
/// first format.
const FORMAT: u32 = 1;

/// The part of an identity that every format has.
#[derive(Deserialize)]
struct IdentityFormat {
    #[serde(default)]
    format: u32,
}

/// Returns whether the `content` of a store's identity file is missing or invalid. A newer format is
/// not damage.
pub fn is_damaged(content: Option<&[u8]>) -> bool {
    content.is_none_or(|text| {
        !serde_json::from_slice(text).is_ok_and(|IdentityFormat { format }| format > FORMAT)
            && serde_json::from_slice::<NodeMemberIdentity>(text).is_err()
    })
}

/// Paths under a data directory.
#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

impl DataDir {
    /// Wraps the data directory at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Returns the path of the data directory.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the certificate directory.
    pub fn tree(&self) -> TlsDirectory {
        TlsDirectory::new(&self.0)
    }

    /// Returns the directory of the store and the identity: `server/db/etcd`, as in K3s.
    pub fn store(&self) -> PathBuf {
        self.0.join("server/db/etcd")
    }

    /// Returns the default snapshot directory: `server/db/snapshots`, as in K3s.
    pub fn snapshots(&self) -> PathBuf {
        self.0.join("server/db/snapshots")
    }

    /// Returns the snapshot metadata directory: `server/db/.metadata`, as in K3s.
    pub fn snapshot_notes(&self) -> PathBuf {
        self.0.join("server/db/.metadata")
    }

    /// Returns the directory of the administrator's credentials: `server/cred`.
    pub fn credentials(&self) -> PathBuf {
        self.0.join("server/cred")
    }

    /// Returns the path of the join token: `server/token`.
    pub fn token(&self) -> PathBuf {
        self.0.join("server/token")
    }

    /// Returns the path of the agent token: `server/agent-token`.
    pub fn agent_token(&self) -> PathBuf {
        self.0.join("server/agent-token")
    }

    /// Returns the path of the port on which the supervisor has last listened: `server/port`.
    pub(crate) fn port(&self) -> PathBuf {
        self.0.join("server/port")
    }

    /// Returns the agent's directory: `agent`.
    pub fn agent(&self) -> PathBuf {
        self.0.join("agent")
    }

    /// Returns the path of the secret that proves ownership of the node name. It survives when the
    /// store is moved aside.
    pub fn node_password(&self) -> PathBuf {
        self.0.join("node-password")
    }

    /// Returns the parent directory of the store, snapshots and reset markers: `server/db`.
    pub fn db(&self) -> PathBuf {
        self.0.join("server/db")
    }

    fn identity_path(&self) -> PathBuf {
        self.store().join("identity.json")
    }

    fn tombstone_path(&self) -> PathBuf {
        self.store().join("tombstone")
    }

    /// Fails if a member that has been ready has no log. With a new one, it could vote twice in a
    /// term, or for a candidate that lacks acknowledged writes.
    pub(crate) fn require_log(&self, identity: &NodeMemberIdentity) -> io::Result<()> {
        let path = self.store().join("wal");
        let has_segment = match std::fs::read_dir(&path) {
            Ok(entries) => {
                entries.flatten().any(|entry| entry.path().extension() == Some("wal".as_ref()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(with_path(&path, &error)),
        };
        if has_segment || identity.phase != MemberPhase::Member {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the write-ahead log is missing from {}: put it back, or replace this server",
            path.display()
        )))
    }

    /// Reads the identity, if there is one.
    pub fn read_identity(&self) -> io::Result<Option<NodeMemberIdentity>> {
        let path = self.identity_path();
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // The identity is written before the log. A new one would disown the data.
                if !self.store().join("wal").try_exists()? {
                    return Ok(None);
                }
                return Err(io::Error::other(format!(
                    "{} is missing, but its directory has data: put the file back, or move the directory aside",
                    path.display()
                )));
            }
            other => other.map_err(|error| with_path(&path, &error))?,
        };
        let invalid_data = |reason: String| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {reason}", path.display()))
        };
        let IdentityFormat { format } =
            serde_json::from_slice(&text).map_err(|error| invalid_data(error.to_string()))?;
        if format > FORMAT {
            return Err(invalid_data(format!(
                "has format {format}, this version reads up to \
                     {FORMAT}: run the version that wrote it, or a newer one"
            )));
        }
        serde_json::from_slice(&text).map(Some).map_err(|error| invalid_data(error.to_string()))
    }

    /// Returns whether the store has data, but no valid identity.
    pub(crate) fn has_damaged_identity(&self) -> bool {
        match std::fs::read(self.identity_path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => false,
            content => is_damaged(content.ok().as_deref()) && self.store().join("wal").exists(),
        }
    }

    /// Writes the identity, and K3s's `name` file next to it.
    pub fn write_identity(&self, identity: &NodeMemberIdentity) -> io::Result<()> {
        files::create_private_directory(&self.store())?;
        files::write_private(&self.store().join("name"), identity.member_name.as_bytes())?;
        let text = serde_json::to_vec_pretty(identity).map_err(io::Error::other)?;
        files::write_private(&self.identity_path(), &text)
    }

    /// Returns whether the member was removed from its cluster.
    pub fn is_removed(&self) -> bool {
        self.tombstone_path().exists()
    }

    /// Records that the member was removed from its cluster.
    pub fn write_tombstone(&self) -> io::Result<()> {
        files::write_private(&self.tombstone_path(), b"")
    }

    /// Moves the store to `server/db/etcd-backup-<unix seconds>` and returns that path.
    pub fn set_store_aside(&self, unix_s: u64) -> io::Result<PathBuf> {
        let backup = self.0.join(format!("server/db/etcd-backup-{unix_s}"));
        std::fs::rename(self.store(), &backup).map_err(|error| with_path(&backup, &error))?;
        Ok(backup)
    }

    /// Deletes old store backups and returns their paths. The newest `BACKUPS_KEPT` of each kind are
    /// kept: those from [`Self::set_store_aside`], and those from `up`
    /// (`server/db-removed-<unix seconds>`). Snapshots that were moved with a store are kept too.
    pub fn prune_aside(&self) -> io::Result<Vec<PathBuf>> {
        let mut removed = Vec::new();
        for (directory, prefix) in [("server/db", "etcd-backup-"), ("server", "db-removed-")] {
            let directory = self.0.join(directory);
            let mut backups = Vec::new();
            for entry in
                std::fs::read_dir(&directory).map_err(|error| with_path(&directory, &error))?
            {
                let entry = entry?;
                let name = entry.file_name();
                let stamp = name.to_str().and_then(|name| name.strip_prefix(prefix));
                if let Some(stamp) = stamp.and_then(|stamp| stamp.parse::<u64>().ok()) {
                    backups.push((stamp, entry.path()));
                }
            }
            backups.sort();
            backups.truncate(backups.len().saturating_sub(BACKUPS_KEPT));
            for (_, path) in backups {
                for path in without_snapshots(&path).map_err(|error| with_path(&path, &error))? {
                    k3sup_rs_core::fs::remove_dir_all(&path)
                        .map_err(|error| with_path(&path, &error))?;
                    removed.push(path);
                }
            }
        }
        Ok(removed)
    }

    /// Returns the summary of this directory that the executor reports.
    pub fn view(&self) -> io::Result<Option<DiskView>> {
        let ca = self.tree().server_ca_path();
        Ok(self.read_identity()?.map(|identity| DiskView {
            cluster_id: format!("{:x}", identity.cluster_id),
            member_id: format!("{:x}", identity.member_id),
            member_name: identity.member_name,
            removed: self.is_removed(),
            ca_hash: std::fs::read_to_string(ca).ok().map(|pem| token::ca_hash(&pem)),
            datastore: Datastore::Etcd,
            restore_id: identity.restore_id,
            supersedes: identity.supersedes.iter().map(|id| format!("{id:x}")).collect(),
        }))
    }
}

/// Returns the directories to delete of an expired backup: all of it, or only its stores if it has
/// snapshots.
fn without_snapshots(backup: &Path) -> io::Result<Vec<PathBuf>> {
    let snapshots = backup.join("snapshots");
    if !snapshots.try_exists()? || snapshots.read_dir()?.next().is_none() {
        return Ok(vec![backup.to_owned()]);
    }
    let mut stores = Vec::new();
    for entry in backup.read_dir()? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("etcd") && entry.file_type()?.is_dir() {
            stores.push(entry.path());
        }
    }
    Ok(stores)
}

/// The number of store backups to keep.
const BACKUPS_KEPT: usize = 3;

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Serializes cluster and member IDs in hex, as etcdctl shows them.
pub(crate) mod hex_number {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
    pub(crate) fn serialize<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{number:x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map_err(D::Error::custom)
    }
}

/// Serializes a list of IDs in hex.
pub(crate) mod hex_numbers {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        numbers: &[u64],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(numbers.iter().map(|number| format!("{number:x}")))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u64>, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        let numbers = texts.iter().map(|text| u64::from_str_radix(text, 16));
        numbers.collect::<Result<_, _>>().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_found_again_and_a_tombstone_shows() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::new(directory.path());
        assert_eq!(data.view().unwrap(), None);
        let identity = NodeMemberIdentity {
            cluster_id: 0xab,
            member_id: 0xcd,
            member_name: "s1-00000001".into(),
            phase: MemberPhase::Joining,
            supersedes: Vec::new(),
            restore_id: None,
        };
        data.write_identity(&identity).unwrap();
        assert_eq!(data.read_identity().unwrap(), Some(identity));
        data.write_tombstone().unwrap();
        let view = data.view().unwrap().unwrap();
        assert_eq!((view.cluster_id.as_str(), view.member_id.as_str()), ("ab", "cd"));
        assert!(view.removed && view.ca_hash.is_none());
        data.set_store_aside(7).unwrap();
        assert_eq!(data.view().unwrap(), None);
        assert!(directory.path().join("server/db/etcd-backup-7/identity.json").exists());
    }

    #[test]
    fn newest_three_backups_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::new(directory.path());
        let server = directory.path().join("server");
        for name in ["db/etcd", "db/etcd-backup-x", "db-removed-5", "db-removed-10"] {
            std::fs::create_dir_all(server.join(name).join("wal")).unwrap();
        }
        for stamp in [9, 100, 10, 11, 99] {
            std::fs::create_dir_all(server.join(format!("db/etcd-backup-{stamp}"))).unwrap();
        }
        let removed = data.prune_aside().unwrap();
        let expected = ["db/etcd-backup-9", "db/etcd-backup-10"].map(|name| server.join(name));
        assert_eq!(removed, expected);
        assert!(removed.iter().all(|path| !path.exists()));
        assert!(server.join("db/etcd-backup-11").exists() && server.join("db/etcd").exists());
        assert!(server.join("db/etcd-backup-x").exists() && server.join("db-removed-5").exists());
        assert!(data.prune_aside().unwrap().is_empty());
    }

    #[test]
    fn newer_format_is_refused_but_unknown_fields_are_not() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::new(directory.path());
        std::fs::create_dir_all(data.store()).unwrap();
        let text = |format: u32| {
            format!(
                r#"{{"format":{format},"cluster_id":"ab","member_id":"cd","member_name":"s1-00000001","phase":"member","new":1}}"#
            )
        };
        std::fs::write(data.identity_path(), text(1)).unwrap();
        assert_eq!(data.read_identity().unwrap().unwrap().cluster_id, 0xab);
        std::fs::write(data.identity_path(), text(2)).unwrap();
        let error = data.read_identity().unwrap_err().to_string();
        assert!(error.contains("has format 2, this version reads up to 1"), "{error}");
    }

    #[test]
    fn a_damaged_identity_is_an_error_that_names_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::new(directory.path());
        std::fs::create_dir_all(data.store()).unwrap();
        std::fs::write(data.identity_path(), "{").unwrap();
        assert!(data.view().unwrap_err().to_string().contains("identity.json"));
    }

    #[test]
    fn an_expired_backup_keeps_its_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        let server = directory.path().join("server");
        for name in ["db", "db-removed-1", "db-removed-2", "db-removed-3", "db-removed-4"] {
            std::fs::create_dir_all(server.join(name).join("etcd")).unwrap();
            std::fs::create_dir(server.join(name).join("snapshots")).unwrap();
        }
        let snapshot = server.join("db-removed-1/snapshots/on-demand-s1-1");
        std::fs::write(&snapshot, "data").unwrap();
        let removed = DataDir::new(directory.path()).prune_aside().unwrap();
        assert_eq!(removed, [server.join("db-removed-1/etcd")]);
        assert!(snapshot.exists());
    }
}
