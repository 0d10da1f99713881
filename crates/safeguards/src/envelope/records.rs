//! The files in which hosts keep their records. `docs/storage.md` has the formats.
//!
//! A node's records are in its distribution's default configuration directory, so they survive the
//! loss of its data, and every way of uninstalling the node removes them.

use bytes::Bytes;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_protocol::{Change, FileContent, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::applied::DigestKey;
use super::history::History;
use super::identity::HostIdentity;

const IDENTITY: &str = "k3sup-identity.json";
const HISTORY: &str = "k3sup-history.json";
const DIGEST_KEY: &str = "k3sup-digest-key.json";

/// The directory of a load balancer's record.
const BALANCER_DIR: &str = "/var/lib/k3sup-rs";

const FORMAT: u32 = 1;
const BYTES_MAX: u64 = 8 * 1024 * 1024;

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    #[serde(flatten)]
    content: T,
}

/// The records on one host.
#[derive(Clone, Debug, Default)]
pub(super) struct HostRecords {
    /// The record of a node of the inventory's distribution.
    pub(super) node: Option<HostIdentity>,
    pub(super) other_distribution: Option<HostIdentity>,
    pub(super) balancer: Option<HostIdentity>,
    pub(super) history: Option<History>,
    pub(super) digest_key: Option<DigestKey>,
    /// The paths of the files whose content is not a record. A rule judges those that cannot be read.
    pub(super) damaged: Vec<String>,
    has_directory: bool,
}

fn node_dir(host: &HostRun, distribution: Distribution) -> String {
    Layout::new(distribution, Role::Server, Some(host.lab_root())).config_dir
}

fn balancer_dir(host: &HostRun) -> String {
    format!("{}{BALANCER_DIR}", host.lab_root())
}

/// Returns the directory of the host's own records.
fn directory(host: &HostRun) -> String {
    match host.fleet.role {
        Some(Role::LoadBalancer) => balancer_dir(host),
        _ => node_dir(host, host.distribution),
    }
}

/// Returns the paths of the records, in the order of the fields of [`HostRecords`].
fn paths(host: &HostRun) -> [String; 5] {
    let other = match host.distribution {
        Distribution::Embedded => Distribution::K3s,
        Distribution::K3s => Distribution::Embedded,
    };
    let own = node_dir(host, host.distribution);
    [
        format!("{own}/{IDENTITY}"),
        format!("{}/{IDENTITY}", node_dir(host, other)),
        format!("{}/{IDENTITY}", balancer_dir(host)),
        format!("{own}/{HISTORY}"),
        format!("{own}/{DIGEST_KEY}"),
    ]
}

fn file_read(path: String) -> Read {
    Read::File { path, bytes_max: BYTES_MAX }
}

pub(super) fn path_read(path: String) -> Read {
    Read::Path { path, follow: false, hash: false }
}

/// Returns whether [`path_read`] has found `path` on `host`.
pub(super) fn exists(host: &HostRun, path: String) -> bool {
    matches!(host.host_state.peek(&path_read(path)), Some(ReadResult::Path(Some(_))))
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let file: Versioned<T> = serde_json::from_slice(bytes).ok()?;
    (file.format == FORMAT).then_some(file.content)
}

fn load<T: DeserializeOwned>(host: &HostRun, path: String, damaged: &mut Vec<String>) -> Option<T> {
    let record = match host.host_state.answer(&file_read(path.clone()))? {
        Ok(ReadResult::File(bytes)) => decode(bytes.as_ref()?),
        _ => return None,
    };
    damaged.extend(record.is_none().then_some(path));
    record
}

fn put<T: Serialize + PartialEq>(path: String, old: Option<&T>, new: Option<&T>) -> Option<Change> {
    let content = new.filter(|_| old != new)?;
    let text = serde_json::to_string(&Versioned { format: FORMAT, content }).ok()? + "\n";
    let (content, validate) = (FileContent::Bytes(Bytes::from(text)), Vec::new());
    let (owner, group) = (None, None);
    Some(Change::PutFile { path, content, mode: 0o600, owner, group, backup: false, validate })
}

impl HostRecords {
    pub(super) fn reads(host: &HostRun) -> Vec<Read> {
        paths(host).into_iter().map(file_read).chain([path_read(directory(host))]).collect()
    }

    /// Parses the results of [`Self::reads`].
    pub(super) fn of(host: &HostRun) -> Self {
        let [node, other_distribution, balancer, history, digest_key] = paths(host);
        let mut damaged = Vec::new();
        Self {
            node: load(host, node, &mut damaged),
            other_distribution: load(host, other_distribution, &mut damaged),
            balancer: load(host, balancer, &mut damaged),
            history: load(host, history, &mut damaged),
            digest_key: load(host, digest_key, &mut damaged),
            damaged,
            has_directory: exists(host, directory(host)),
        }
    }

    /// Returns the changes that write those of the given records that the host does not have yet.
    pub(super) fn changes(
        &self,
        host: &HostRun,
        identity: Option<&HostIdentity>,
        history: Option<(&History, &DigestKey)>,
    ) -> Vec<Change> {
        let directory = directory(host);
        let is_balancer = host.fleet.role == Some(Role::LoadBalancer);
        let current = if is_balancer { &self.balancer } else { &self.node };
        let (history, key) = history.unzip();
        let files = [
            put(format!("{directory}/{IDENTITY}"), current.as_ref(), identity),
            put(format!("{directory}/{DIGEST_KEY}"), self.digest_key.as_ref(), key),
            put(format!("{directory}/{HISTORY}"), self.history.as_ref(), history),
        ];
        let mut changes: Vec<Change> = files.into_iter().flatten().collect();
        if !changes.is_empty() && !self.has_directory {
            let (owner, group) = (None, None);
            changes.insert(0, Change::MakeDirectory { path: directory, mode: 0o755, owner, group });
        }
        changes
    }
}
