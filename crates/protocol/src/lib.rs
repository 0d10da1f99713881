//! The protocol between the control node and a host: reads, changes and their responses. On the
//! host, they are handled by the executor, a k3sup-rs process that the control node starts there.
//!
//! Messages are plain values, sent as length-prefixed postcard frames. A batch of reads takes one
//! round trip regardless of its length. The protocol is independent of what the requests are used
//! for.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.

mod answers;
mod conditions;
pub mod error;
mod files;
pub mod health;
mod helm;
mod http;
pub mod installed_node;
pub mod k3s;
mod kubernetes;
pub mod layout;
pub mod log_components;
mod logs;
mod machine;
mod maintenance;
mod mark;
mod measure;
mod parts;
mod pods;
pub mod snapshots;
mod store;
pub mod view;

pub use answers::{
    Cgroups, ChangeResult, Facts, HostError, HostErrorKind, Inode, Output, PackageFacts, PathFacts,
    PathKind, PortListener, ReadResult, SavedSnapshot, ServiceFacts, UserFacts, provided_package,
};
use bytes::Bytes;
pub use conditions::{EditBase, TaskConditions};
pub use files::PathDetails;
pub use helm::{HELM_WAIT_MS, HelmRelease, HelmReleaseSet};
pub use http::{DownloadTarget, HostHttpResponse, HttpRequest};
pub use kubernetes::{
    API_WAIT_MS, ApiAction, ApiAnswer, ApiBody, ApiError, ApiQuery, ApiRequest, ApiVerb,
    DrainObstacles, DrainOptions, EmptySource, KubernetesApi, Maintenance, MaintenancePlan,
    Manifest, ManifestReport, ManifestSet, MovingHostPath, NodeEffect, NodeMetadata, ObjectChange,
    ObjectChangeKind,
};
pub use logs::{LogLine, LogPage, LogPosition, LogQuery, LogSource, LogWriter};
pub use machine::{MachineFacts, Mount, Nic, NicAddress};
pub use maintenance::{ConditionRequest, ConditionState, ObjectCondition};
pub use mark::{PROTOCOL_FINGERPRINT, has_protocol_fingerprint};
pub use measure::{
    DiskSpeed, ListenOutcome, MeasureRequest, MeasureResult, MetricsSource, ProbeEndpoint,
    ProbeOutcome, Vitals,
};
pub use parts::{FileContent, LockHolder, PackageAction, SecretText, ServiceAction};
pub use pods::{KubeletRestart, POD_PROBES_AT_ONCE, PodProbe, PodRejection};
use serde::{Deserialize, Serialize};
pub use store::{StoreEndpoint, StoreMaintenance, StorePage, StoreStatus, StoredSecrets};

use crate::layout::K3sNode;

/// The first arguments of an executor's command line.
pub const COMMAND: [&str; 2] = ["host", "--marker"];

/// Version of this protocol; the executor refuses any other.
pub const PROTOCOL_VERSION: u32 = 12;

/// One message to the executor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// The handshake, which is the first message. Answered by [`Response::Welcome`].
    Hello {
        /// The caller's [`PROTOCOL_VERSION`].
        protocol: u32,
    },
    /// Perform these reads in order. Answered by [`Response::Read`], with one result per read.
    Read(Vec<Read>),
    /// Apply these changes in order and stop at the first failure. Answered by
    /// [`Response::Changed`], with one result per attempted change.
    Change(Vec<Change>),
    /// Append a part to a file (mode 0600) that is too large for one message. A part at offset 0
    /// restarts the file. The part's raw bytes follow this message, and parts may be pipelined.
    /// Answered by [`Response::Changed`] with one result.
    Part {
        /// Absolute path of the file to append to.
        path: String,
        /// The offset of the part, which must equal the file's current length.
        offset: u64,
        /// The number of bytes that follow.
        length: u32,
    },
}

/// One message from the executor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to [`Request::Hello`].
    Welcome {
        /// The executor's [`PROTOCOL_VERSION`].
        protocol: u32,
        /// The version of the executor's binary.
        version: String,
    },
    /// The response to [`Request::Read`].
    Read(Vec<Result<ReadResult, HostError>>),
    /// The response to [`Request::Change`].
    Changed(Vec<Result<ChangeResult, HostError>>),
}

/// A read request. It never changes the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Read {
    /// Operating system, hardware, addresses, clock: [`ReadResult::Facts`].
    Facts,
    /// The metadata of a path: [`ReadResult::Path`].
    Path {
        /// Absolute path.
        path: String,
        /// Follow a final symbolic link.
        follow: bool,
        /// Hash the content of a regular file.
        hash: bool,
    },
    /// A file's content: [`ReadResult::File`].
    File {
        /// Absolute path.
        path: String,
        /// The maximum size; a larger file is refused.
        bytes_max: u64,
    },
    /// A part of a file: [`ReadResult::File`], empty past the end of the file.
    FilePart {
        /// Absolute path.
        path: String,
        /// The offset of the part, in bytes.
        offset: u64,
        /// The maximum length, which is also limited by the message size.
        bytes_max: u32,
    },
    /// Names in a directory, sorted: [`ReadResult::Names`].
    Directory {
        /// Absolute path.
        path: String,
    },
    /// The output of a read-only command: [`ReadResult::Output`].
    Command(CommandSpec),
    /// State of a service: [`ReadResult::Service`].
    Service {
        /// Unit name without `.service`.
        name: String,
    },
    /// A user and its groups: [`ReadResult::User`].
    User {
        /// Login name.
        name: String,
    },
    /// The installed subset of these packages: [`ReadResult::Packages`].
    Packages {
        /// The package names, as the host's package manager knows them.
        names: Vec<String>,
    },
    /// Whether something accepts TCP connections: [`ReadResult::Reachable`].
    TcpProbe {
        /// Host name or address.
        host: String,
        /// Port.
        port: u16,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// The banner that a TCP server sends on connect: [`ReadResult::File`], or `None` if no server
    /// responds.
    TcpText {
        /// Host name or address.
        host: String,
        /// Port.
        port: u16,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// The process that listens on a local port: [`ReadResult::Listener`].
    Listener {
        /// The local address to check. An unspecified address overlaps all others.
        address: String,
        /// Port.
        port: u16,
    },
    /// Free space of the file system that holds a path: [`ReadResult::Space`].
    Space {
        /// Absolute path. If it does not exist, its nearest existing parent is used.
        path: String,
    },
    /// The state of a node's data directory: [`ReadResult::Disk`].
    Disk {
        /// The node's data directory.
        data_dir: String,
    },
    /// The cluster as this host's node sees it, queried through its local supervisor:
    /// [`ReadResult::Cluster`], or `None` if no node responds.
    Cluster {
        /// The node's data directory (its client certificate is there).
        data_dir: String,
        /// Address and port of the supervisor, for example `127.0.0.1:6443`.
        supervisor: String,
    },
    /// Polls `Cluster` until the local node is ready or the timeout expires: [`ReadResult::Ready`].
    Ready {
        /// The node's data directory.
        data_dir: String,
        /// Address and port of the supervisor (server) or of the agent's health endpoint.
        supervisor: String,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Waits until no executor on this host is making changes, including one whose caller has
    /// disconnected: [`ReadResult::Idle`].
    Idle {
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Last lines of a service's log: [`ReadResult::Text`].
    ServiceLog {
        /// Unit name without `.service`.
        name: String,
        /// The number of lines.
        lines: u32,
    },
    /// The state of a K3s server's data directory: [`ReadResult::Disk`].
    K3sDisk {
        /// K3s's data directory.
        data_dir: String,
    },
    /// The cluster as this host's K3s node sees it: [`ReadResult::Cluster`], or `None` if the node
    /// does not respond.
    K3sCluster {
        /// The node to query.
        node: K3sNode,
    },
    /// Polls `K3sCluster` until the local node is ready or the timeout expires:
    /// [`ReadResult::Ready`].
    K3sReady {
        /// The node to query.
        node: K3sNode,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// A snapshot file, fully read and verified: [`ReadResult::Snapshot`].
    Snapshot {
        /// Absolute path.
        path: String,
    },
    /// The snapshot files in a directory, with their own metadata: [`ReadResult::Snapshots`].
    Snapshots {
        /// Absolute path of the directory.
        dir: String,
        /// The directory of the metadata that the node recorded when it took them, if there is one.
        metadata: String,
    },
    /// The end of a server's Raft log, read from a copy so that the node may be running:
    /// [`ReadResult::LogEnd`].
    LogEnd {
        /// The node's data directory.
        data_dir: String,
    },
    /// The end of the Raft log of K3s's embedded etcd, read in place: [`ReadResult::LogEnd`].
    K3sLogEnd {
        /// K3s's data directory.
        data_dir: String,
    },
    /// The hash of all keys of this host's member of K3s's embedded etcd at a revision:
    /// [`ReadResult::StoreHash`].
    K3sStoreHash {
        /// K3s's data directory, which has the credentials.
        data_dir: String,
        /// The revision; 0 is the newest one.
        revision: i64,
    },
    /// The hash of all keys of the server's own member at a revision: [`ReadResult::StoreHash`].
    StoreHash {
        /// The node's data directory, which has the credentials.
        data_dir: String,
        /// The member's client URL.
        endpoint: String,
        /// The revision; 0 is the newest one.
        revision: i64,
    },
    /// A measurement, whose result differs each time: [`ReadResult::Measured`].
    Measure(MeasureRequest),
    /// The first twelve digits of the hash of a K3s server's token: [`ReadResult::Text`].
    K3sTokenHash {
        /// K3s's data directory.
        data_dir: String,
    },
    /// The sorted paths that match a shell glob (`*`, `?`, `[…]`): [`ReadResult::Names`].
    Glob {
        /// Absolute pattern.
        pattern: String,
    },
    /// The metadata of a path and everything below it: [`ReadResult::Tree`].
    Tree {
        /// Absolute path.
        path: String,
        /// The maximum depth; 1 means the direct children.
        depth: u32,
        /// Follow symbolic links, including those to directories.
        follow: bool,
        /// Hash the content of regular files.
        hash: bool,
    },
    /// The hex digest of a regular file: [`ReadResult::Text`], empty if there is no such file.
    Digest {
        /// Absolute path; a link is followed.
        path: String,
        /// `md5`, `sha1`, `sha224`, `sha256`, `sha384` or `sha512`.
        algorithm: String,
    },
    /// The response to an HTTP request without side effects: [`ReadResult::Http`].
    Http(Box<HttpRequest>),
    /// The metadata of a path that [`Read::Path`] leaves out: [`ReadResult::Details`].
    Details {
        /// Absolute path.
        path: String,
        /// Follow a final symbolic link.
        follow: bool,
    },
    /// A question to the Kubernetes API: [`ReadResult::Kubernetes`], unless the query names another
    /// result.
    Kubernetes {
        /// The host's access to the API.
        api: KubernetesApi,
        /// The question.
        query: ApiQuery,
    },
    /// The next keys of the host's member of the store, with their values: [`ReadResult::StorePage`].
    StorePage {
        /// The member.
        endpoint: StoreEndpoint,
        /// The first key.
        start: Bytes,
        /// The revision; 0 is the newest one.
        revision: i64,
    },
    /// The state of a node's certificates and keys: [`ReadResult::CredentialFiles`].
    CredentialFiles {
        /// The node's data directory.
        data_dir: String,
    },
    /// The end of a regular file: [`ReadResult::FileTail`].
    FileTail {
        /// Absolute path.
        path: String,
        /// The maximum length.
        bytes_max: u32,
    },
    /// Lines of a log: [`ReadResult::Log`].
    Log(Box<LogQuery>),
    /// The peer URL that a K3s server's etcd database records for its own member:
    /// [`ReadResult::PeerUrl`].
    K3sPeerUrl {
        /// The absolute path of `server/db/etcd`, or of a backup of it.
        store_dir: String,
    },
    /// The umask with which the executor was started: [`ReadResult::Umask`].
    LoginUmask,
    /// The form in which a server's datastore holds the Secrets: [`ReadResult::StoredSecrets`].
    StoredSecrets(StoreEndpoint),
}

impl Read {
    /// Returns whether it observes the state of a node, which only the safeguards read again.
    pub fn is_of_node(&self) -> bool {
        matches!(
            self,
            Self::Disk { .. }
                | Self::K3sDisk { .. }
                | Self::Cluster { .. }
                | Self::K3sCluster { .. }
                | Self::K3sTokenHash { .. }
        )
    }
}

/// Replaces `$NAME` and `${NAME}` in `text` with the values from `lookup`. Unknown names are left
/// unchanged.
pub fn expand_variables(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        out.push_str(before);
        let inner = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let end = after.find(|ch: char| !ch.is_ascii_alphanumeric() && ch != '_');
        let (name, tail) = inner.unwrap_or_else(|| after.split_at(end.unwrap_or(after.len())));
        if let Some(value) = lookup(name).filter(|_| !name.is_empty()) {
            out.push_str(&value);
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    out
}

/// A command to run: argv, never a shell string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommandSpec {
    /// Program and arguments.
    pub argv: Vec<String>,
    /// The standard input. Secrets are passed here rather than in argv.
    pub stdin: Option<Bytes>,
    /// Additional environment variables.
    pub env: Vec<(String, String)>,
    /// Working directory.
    pub cwd: Option<String>,
    /// The timeout in milliseconds, after which the command is killed.
    pub timeout_ms: u64,
    /// Whether to expand `$NAME`, `${NAME}` and `~` in the arguments. Unset variables are left
    /// unchanged.
    pub expand: bool,
    /// Whether a non-zero exit status is an error that stops the following changes.
    pub strict: bool,
    /// A script that is written to a private file before the command and removed afterwards. The
    /// file's path replaces `%s` in the arguments.
    pub script: Option<Bytes>,
    /// Whether the command has a controlling terminal, as sudo's `requiretty` demands.
    pub terminal: bool,
}

/// A change to apply to the host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Write a file: temporary file in the same directory, 0600, fsync, owner, mode, rename,
    /// directory fsync.
    PutFile {
        /// Absolute path.
        path: String,
        /// The new content.
        content: FileContent,
        /// Permission bits.
        mode: u32,
        /// Owner; `None` leaves it unchanged.
        owner: Option<String>,
        /// Group; `None` leaves it unchanged.
        group: Option<String>,
        /// Whether to keep a timestamped backup of the old file in the same directory.
        backup: bool,
        /// A command that validates the temporary file before it replaces the old one; each `%s` is
        /// the temporary file's path. On a non-zero exit status, the old file is kept. Empty
        /// disables validation.
        validate: Vec<String>,
    },
    /// Create a directory and its parents, or correct its mode and owner.
    MakeDirectory {
        /// Absolute path.
        path: String,
        /// Permission bits, also used for any parents that are created.
        mode: u32,
        /// Owner, also used for any parents that are created; `None` leaves it unchanged.
        owner: Option<String>,
        /// Group; `None` leaves it unchanged.
        group: Option<String>,
    },
    /// Create a symbolic link, replacing an existing one.
    Link {
        /// Absolute path of the link.
        path: String,
        /// The link target.
        target: String,
    },
    /// Set the mode and owner of an existing path.
    SetAttributes {
        /// Absolute path.
        path: String,
        /// Permission bits; `None` leaves them unchanged.
        mode: Option<u32>,
        /// Owner; `None` leaves it unchanged.
        owner: Option<String>,
        /// Group; `None` leaves it unchanged.
        group: Option<String>,
    },
    /// Remove a file, or a directory recursively. A missing path is not an error.
    Remove {
        /// Absolute path.
        path: String,
    },
    /// Rename within a file system.
    Move {
        /// Absolute source path.
        from: String,
        /// Absolute destination path, which must not exist.
        to: String,
    },
    /// Run a command.
    Run(CommandSpec),
    /// Start, stop or enable a service.
    Service {
        /// Unit name without `.service`.
        name: String,
        /// The action to perform.
        action: ServiceAction,
        /// The timeout in milliseconds.
        timeout_ms: u64,
    },
    /// Make the service manager reload its units.
    ReloadUnits,
    /// Install or remove packages with the host's package manager.
    Packages {
        /// The package names, as the host's package manager knows them.
        names: Vec<String>,
        /// The action to perform.
        action: PackageAction,
        /// Whether to update the package index first.
        update_cache: bool,
    },
    /// Remove a member from the cluster of this host's node, through its local supervisor. A
    /// missing member is not an error.
    RemoveMember {
        /// The node's data directory (its client certificate is there).
        data_dir: String,
        /// Address and port of the supervisor, as in [`Read::Cluster`].
        supervisor: String,
        /// The member ID in hex.
        member_id: String,
    },
    /// Acquire the operator lock, or renew it if `id` already holds it. The lock is a file created
    /// with `O_EXCL` (mode 0600) that contains a JSON [`LockHolder`]. A lock that has expired by
    /// this host's clock is taken over. If another run holds the lock, the error is
    /// [`HostErrorKind::Locked`], and its message gives the holder, the start time and the purpose.
    ///
    /// From then on, the executor checks before every change in this session that `id` still holds
    /// the lock, and fails with [`HostErrorKind::Locked`] otherwise. Each change renews the lock.
    Lock {
        /// Absolute path of the lock file. Its directory is created if missing.
        path: String,
        /// The new holder.
        holder: LockHolder,
        /// The time until the lock expires without a renewal, in milliseconds.
        ttl_ms: u64,
        /// Whether to take the lock even if another run holds it.
        steal: bool,
    },
    /// Release the lock. Does nothing if the lock is free or held by another run.
    Unlock {
        /// Absolute path of the lock file.
        path: String,
        /// The holder's [`LockHolder::id`].
        id: String,
    },
    /// Remove a member of K3s's embedded etcd and its node, through this host's node. A missing
    /// member is not an error. If the member's server is still running, the caller must stop it at
    /// once, and then delete the node.
    RemoveK3sMember {
        /// The local node to send the request to.
        node: K3sNode,
        /// The member's name, which is used instead of its ID.
        member: String,
    },
    /// Transfer leadership to another voter if this host's node is the leader, through its local
    /// supervisor. A node whose version lacks this request transfers leadership when it stops.
    HandOver {
        /// The node's data directory (its client certificate is there).
        data_dir: String,
        /// Address and port of the supervisor, as in [`Read::Cluster`].
        supervisor: String,
    },
    /// Delete a node's record, which releases its name, through this host's local supervisor. A
    /// missing node is not an error.
    ForgetNode {
        /// The data directory of the host's node (its client certificate is there).
        data_dir: String,
        /// Address and port of the supervisor, as in [`Read::Cluster`].
        supervisor: String,
        /// The name of the removed node.
        name: String,
    },
    /// Extract a snapshot, which may be in a zip archive, to a separate file with mode 0600.
    UnpackSnapshot {
        /// Absolute path of the snapshot.
        path: String,
        /// Absolute path of the file.
        to: String,
    },
    /// Copy an etcd snapshot, which may be in a zip archive, into a file of its own (0600) with a higher revision
    /// that is marked as compacted, so that the clients of a cluster restored from it discard their caches.
    BumpSnapshot {
        /// Absolute path of the snapshot.
        path: String,
        /// Absolute path of the copy.
        to: String,
        /// The lowest revision that the copy may have.
        revision: i64,
    },
    /// Like [`Change::HandOver`], for this host's member of K3s's embedded etcd.
    HandOverK3s {
        /// The local node to send the request to.
        node: K3sNode,
    },
    /// Rotate the cluster token through this host's K3s server.
    RotateK3sToken {
        /// K3s's data directory, which has the credentials.
        data_dir: String,
        /// Address and port of the server.
        supervisor: String,
        /// The new token's password.
        token: SecretText,
    },
    /// Create the successors of K3s's CAs, in the layout that `k3s certificate rotate-ca --path`
    /// expects.
    MakeK3sAuthorities {
        /// K3s's data directory, which has the current CAs.
        data_dir: String,
        /// Absolute path of the output directory, which is created atomically.
        path: String,
    },
    /// Create a hard link.
    HardLink {
        /// Absolute path of the link. An existing file is replaced.
        path: String,
        /// Absolute path of the file.
        target: String,
    },
    /// Set a file's access and modification times.
    SetTimes {
        /// Absolute path; a link is followed.
        path: String,
        /// The access time in seconds since the Unix epoch; `None` leaves it unchanged, and 0 means
        /// now.
        accessed: Option<u64>,
        /// The modification time, in the same form.
        modified: Option<u64>,
    },
    /// Send an HTTP request from the host, optionally saving the response body: [`ChangeResult::Http`].
    Http(Box<HttpRequest>),
    /// Save a snapshot through this host's K3s, with the server's own settings: [`ChangeResult::Snapshot`].
    /// No other snapshot is pruned, and it is saved locally even if S3 is unreachable.
    SaveK3sSnapshot {
        /// The host's server.
        node: K3sNode,
        /// The base name of the snapshot.
        base: String,
    },
    /// Make this host's K3s delete a local snapshot and its record. A copy in S3 stays.
    DeleteK3sSnapshot {
        /// The host's server.
        node: K3sNode,
        /// The snapshot's name.
        name: String,
    },
    /// Carry out one step of maintenance on the host's member of the store.
    MaintainStore {
        /// The member.
        endpoint: StoreEndpoint,
        /// The step.
        step: StoreMaintenance,
    },
    /// Report the metadata that the preceding changes have given a path, without another round
    /// trip: [`ChangeResult::Path`].
    Inspect {
        /// Absolute path; a link is not followed.
        path: String,
    },
    /// Apply this [`Change::PutFile`], and overwrite the file in place if it cannot be replaced: it
    /// is a mount point, or its directory is not writable. Readers may then see a partial file.
    PutFileOrOverwrite(Box<Change>),
    /// Change objects through the Kubernetes API: [`ChangeResult::Kubernetes`].
    Kubernetes {
        /// The host's access to the API.
        api: KubernetesApi,
        /// The change.
        action: ApiAction,
    },
    /// Removes a path if it is an empty directory and not a mount point.
    RemoveEmptyDirectory {
        /// Absolute path.
        path: String,
    },
    /// Sets the peer URL of a K3s server's etcd member. Fails unless it is the only member.
    SetK3sPeerUrl {
        /// K3s's data directory.
        data_dir: String,
        /// The new URL.
        url: String,
    },
    /// Sets the conditions of the next changes, and fails unless they are met.
    Require(Box<TaskConditions>),
}

impl Change {
    /// Returns whether playbooks request this on every run, whatever they have read. Such a change
    /// is not reported, and cannot disturb another operator.
    pub fn is_routine(&self) -> bool {
        matches!(self, Self::ReloadUnits)
    }
}
