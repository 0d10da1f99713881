//! The data directory of a stand-alone member: `<data-dir>/member`, including the member's
//! identity.

use std::io;
use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs::sync_dir;
use k3sup_rs_core::pki::files;
use k3sup_rs_store::store::types::{ClusterId, MemberId, MemberRecord};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use crate::node::identity::hex_number;
use crate::node::records::unix_now;

/// The newest format that this version can read.
const FORMAT: u32 = 1;

/// The staging directory, inside the data directory, in which a member's data is built before it is
/// moved into place.
pub(crate) const STAGING_DIR: &str = "member.part";

/// The name of the identity file.
const IDENTITY: &str = "identity.json";

/// The identity of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EtcdMemberIdentity {
    /// Format of this file.
    pub(crate) format: u32,
    /// The cluster ID.
    #[serde(with = "hex_number")]
    pub(crate) cluster: ClusterId,
    /// The member ID.
    #[serde(with = "hex_number")]
    pub(crate) member: MemberId,
    /// The cluster's initial voters; empty if the member joined an existing cluster.
    #[serde(default)]
    pub(crate) initial: Vec<MemberRecord>,
    /// Whether the member was removed from the cluster.
    #[serde(default)]
    pub(crate) removed: bool,
}

impl EtcdMemberIdentity {
    /// Creates a member of a new cluster with the voters `initial`, or of an existing cluster if
    /// `initial` is empty.
    pub(crate) fn new(cluster: ClusterId, member: MemberId, initial: Vec<MemberRecord>) -> Self {
        Self { format: FORMAT, cluster, member, initial, removed: false }
    }

    /// Marks the membership as already on disk, so that the member does not bootstrap when it
    /// starts.
    pub(crate) fn restored(self) -> Self {
        Self { initial: Vec::new(), ..self }
    }
}

/// The data directory.
#[derive(Clone, Debug)]
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    /// Wraps the data directory at `path`.
    pub(crate) fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Returns the directory of the log, snapshots and checkpoint.
    pub(crate) fn member_dir(&self) -> PathBuf {
        self.0.join("member")
    }

    /// Returns the directory of generated certificates for `side`, which is `client` or `peer`.
    pub(crate) fn generated_certs_dir(&self, side: &str) -> PathBuf {
        self.0.join("fixtures").join(side)
    }

    fn identity_path(&self) -> PathBuf {
        self.member_dir().join(IDENTITY)
    }

    /// Reads the member's identity. Returns `None` if there is no data.
    ///
    /// # Errors
    /// Fails if the data belongs to another program or cannot be read.
    pub(crate) fn read_identity(&self) -> Result<Option<EtcdMemberIdentity>, Failure> {
        let path = self.identity_path();
        let file_failure =
            |reason: String| Failure::new(ExitCode::Error, format!("{}: {reason}", path.display()));
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return if self.upstream_database().exists() {
                    Err(self.foreign_data_error())
                } else {
                    Ok(None)
                };
            }
            other => other.map_err(|error| file_failure(error.to_string()))?,
        };
        let identity: EtcdMemberIdentity =
            serde_json::from_slice(&text).map_err(|error| file_failure(error.to_string()))?;
        if identity.format > FORMAT {
            return Err(file_failure(format!(
                "has format {}, this version reads up to {FORMAT}",
                identity.format
            )));
        }
        Ok(Some(identity))
    }

    /// Writes the member's identity.
    pub(crate) fn write_identity(&self, identity: &EtcdMemberIdentity) -> io::Result<()> {
        files::create_private_directory(&self.member_dir())?;
        Self::write_into(&self.member_dir(), identity)
    }

    /// Writes an identity into a directory that will become [`Self::member_dir`].
    pub(crate) fn write_into(member: &Path, identity: &EtcdMemberIdentity) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(identity).map_err(io::Error::other)?;
        files::write_private(&member.join(IDENTITY), &text)
    }

    /// Moves the staging directory into place, and returns where the previous data is kept.
    pub(crate) fn replace_member_dir(&self) -> io::Result<PathBuf> {
        let (staging, member) = (self.0.join(STAGING_DIR), self.member_dir());
        let backup = self.0.join(format!("member.before-{}", unix_now()));
        std::fs::rename(&staging, &backup)?;
        // After a crash between two renames, the member would find no data and start a new cluster.
        match renameat_with(CWD, &backup, CWD, &member, RenameFlags::EXCHANGE) {
            // The file system cannot exchange directories.
            Err(rustix::io::Errno::INVAL) => {
                std::fs::rename(&backup, &staging)?;
                std::fs::rename(&member, &backup)?;
                std::fs::rename(&staging, &member)?;
            }
            result => result?,
        }
        sync_dir(&self.0).map(|()| backup)
    }

    /// Returns the path of the database that upstream etcd keeps in a data directory.
    pub(crate) fn upstream_database(&self) -> PathBuf {
        self.member_dir().join("snap/db")
    }

    fn foreign_data_error(&self) -> Failure {
        let message = format!(
            "{} holds data of etcd itself, whose on-disk format k3sup-rs does not use",
            self.0.display()
        );
        Failure::new(ExitCode::Refused, message).hint(
            "convert it with `etcdctl snapshot restore` into another --data-dir, from \
                 member/snap/db (with --skip-hash-check) or from a snapshot",
        )
    }
}
