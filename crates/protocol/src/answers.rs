//! The responses of the executor, the k3sup-rs process that handles reads and changes on a host.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::http::HostHttpResponse;
use super::machine::MachineFacts;
use super::measure::MeasureResult;
#[cfg(doc)]
use super::{Change, Read};
use crate::k3s::installed::K3sInstallation;
use crate::snapshots::SnapshotView;
use crate::view::{ClusterView, DiskView};

/// The result of one [`Read`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReadResult {
    /// The result of [`Read::Facts`].
    Facts(Box<Facts>),
    /// The result of [`Read::Path`]; `None` if the path does not exist.
    Path(Option<PathFacts>),
    /// The result of [`Read::File`]; `None` if the file does not exist.
    File(Option<Bytes>),
    /// The result of [`Read::Directory`]; `None` if the directory does not exist.
    Names(Option<Vec<String>>),
    /// The result of [`Read::Command`].
    Output(Output),
    /// The result of [`Read::Service`].
    Service(ServiceFacts),
    /// The result of [`Read::User`]; `None` if there is no such user.
    User(Option<UserFacts>),
    /// The result of [`Read::Packages`].
    Packages(PackageFacts),
    /// The result of [`Read::TcpProbe`].
    Reachable(bool),
    /// The result of [`Read::Idle`]: whether the host became idle in time.
    Idle(bool),
    /// The result of [`Read::Listener`]; `None` if the port is free.
    Listener(Option<PortListener>),
    /// The result of [`Read::Space`].
    Space {
        /// Bytes free for an ordinary user.
        free_bytes: u64,
        /// Size of the file system in bytes.
        total_bytes: u64,
        /// `Ok` if this user can write there, or else the reason.
        writable: Result<(), String>,
    },
    /// The result of [`Read::Disk`]; `None` if there is no data.
    Disk(Option<DiskView>),
    /// The result of [`Read::Cluster`].
    Cluster(Option<Box<ClusterView>>),
    /// The result of [`Read::Ready`]: `Ok`, or the reason that the node is not ready yet.
    Ready(Result<(), String>),
    /// The result of [`Read::ServiceLog`].
    Text(String),
    /// The result of [`Read::Snapshot`]; `None` if the file does not exist.
    Snapshot(Option<Box<SnapshotView>>),
    /// The result of [`Read::Snapshots`], sorted by name. A missing directory gives an empty list, unless its disk is missing.
    Snapshots(Vec<SnapshotView>),
    /// The result of [`Read::LogEnd`]; `None` if there is no log.
    LogEnd(Option<k3sup_rs_core::member::LogEnd>),
    /// The result of [`Read::StoreHash`]: the revision and the hash.
    StoreHash(i64, u32),
    /// The result of [`Read::Measure`].
    Measured(MeasureResult),
    /// The result of [`Read::Tree`], by path; `None` if the path does not exist.
    Tree(Option<Vec<(String, PathFacts)>>),
    /// The result of [`Read::Http`].
    Http(HostHttpResponse),
    /// The result of [`Read::Details`]; `None` if the path does not exist.
    Details(Option<super::PathDetails>),
    /// The result of [`super::Read::Kubernetes`].
    Kubernetes(super::ApiAnswer),
    /// The result of [`super::Read::StorePage`].
    StorePage(super::StorePage),
    /// The result of [`Read::CredentialFiles`]: each certificate and key, relative to the data directory, and whether it is well-formed.
    CredentialFiles(Vec<(String, bool)>),
    /// The result of [`Read::FileTail`]; `None` if it does not exist.
    FileTail(Option<Bytes>),
    /// The result of [`Read::K3sPeerUrl`]; `None` if the database cannot be read.
    PeerUrl(Option<String>),
    /// The result of [`Read::Log`].
    Log(super::LogPage),
    /// The result of [`Read::LoginUmask`]: the permission bits that new files do not get.
    Umask(u32),
    /// The result of [`Read::StoredSecrets`], without any content.
    StoredSecrets(super::StoredSecrets),
}

/// Operating system, hardware, addresses and clock of a host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    /// The kernel's host name.
    pub hostname: String,
    /// All K3s installations, whichever tool installed them.
    pub k3s: Vec<K3sInstallation>,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// `ID` of `/etc/os-release`, for example `debian`.
    pub os_id: String,
    /// `ID_LIKE` of `/etc/os-release`.
    pub os_like: String,
    /// `VERSION_ID` of `/etc/os-release`.
    pub os_version: String,
    /// `PRETTY_NAME` of `/etc/os-release`.
    pub os_name: String,
    /// Kernel release.
    pub kernel: String,
    /// Machine as `uname -m`, for example `x86_64`.
    pub architecture: String,
    /// The number of online CPUs.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// `systemd`, `openrc`, `lab` or `none`.
    pub service_manager: String,
    /// `enforcing` or `permissive` if SELinux is enabled, otherwise empty.
    pub selinux: String,
    /// The model from the device tree, such as `Raspberry Pi 4 Model B Rev 1.2`. Empty on most
    /// machines.
    pub model: String,
    /// The host's cgroup support; `None` if it cannot be determined.
    pub cgroups: Option<Cgroups>,
    /// The root directory of a lab host, which contains all of its files; `None` on real hosts.
    pub lab_root: Option<String>,
    /// Addresses of all interfaces except loopback (a lab host's own loopback address counts).
    pub addresses: Vec<String>,
    /// Address of the interface with the default route.
    pub default_address: Option<String>,
    /// Name of that interface, by the kernel's IPv4 routes.
    pub default_interface: Option<String>,
    /// The time at which the facts were read, in milliseconds since the Unix epoch.
    pub clock_unix_ms: u64,
    /// Effective user.
    pub user: String,
    /// Whether the effective user is root.
    pub is_root: bool,
    /// The executor's own path.
    pub executor_path: String,
    /// SHA-256 of the executor's own binary, hex.
    pub executor_sha256: String,
    /// Additional facts that only playbooks use.
    pub machine: MachineFacts,
}

/// The cgroup support of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cgroups {
    /// The cgroup version: 1, or 2 for the unified hierarchy.
    pub version: u8,
    /// Whether the memory controller is available.
    pub memory: bool,
}

/// The metadata of a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFacts {
    /// The file type.
    pub kind: PathKind,
    /// Permission bits.
    pub mode: u32,
    /// The owner's name, or the UID if there is no name.
    pub owner: String,
    /// The group's name, or the GID if there is no name.
    pub group: String,
    /// Size in bytes.
    pub size: u64,
    /// The SHA-256 of the content in hex, if requested and the path is a regular file.
    pub sha256: Option<String>,
    /// The target of a symbolic link.
    pub target: Option<String>,
    /// The fully resolved path of a symbolic link; `None` if the link is dangling.
    pub real: Option<String>,
    /// Further inode metadata.
    pub inode: Inode,
}

/// The inode metadata of a file (inode(7)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inode {
    /// Type and permission bits.
    pub mode: u32,
    /// The owner's UID.
    pub uid: u32,
    /// The group's GID.
    pub gid: u32,
    /// The inode number.
    pub number: u64,
    /// The device that contains the file.
    pub device: u64,
    /// The number of hard links.
    pub links: u64,
    /// The access time, in nanoseconds since the Unix epoch.
    pub accessed_ns: i64,
    /// The modification time, in nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// The status change time, in nanoseconds since the Unix epoch.
    pub changed_ns: i64,
    /// The access that the executor's user has, as a bit mask: read 4, write 2, execute 1.
    pub allowed: u8,
}

/// The file type of a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathKind {
    /// Regular file.
    #[default]
    File,
    /// Directory.
    Directory,
    /// Symbolic link (not followed).
    Link,
    /// Anything else.
    Other,
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// Exit status; 128 + n when signal n ended it.
    pub status: i32,
    /// Standard output, at most [`k3sup_rs_core::limits::OUTPUT_BYTES_MAX`].
    pub stdout: Bytes,
    /// Standard error, with the same limit.
    pub stderr: Bytes,
    /// Whether the output was truncated.
    pub truncated: bool,
    /// Whether the command was killed after its timeout.
    pub timed_out: bool,
    /// The start time, in microseconds since the Unix epoch.
    pub began_unix_us: u64,
    /// The duration in microseconds.
    pub took_us: u64,
}

/// State of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFacts {
    /// Whether the service manager knows the service.
    pub exists: bool,
    /// Whether the service is running and, if it is of the notify type, has reported readiness.
    pub active: bool,
    /// Whether the service is starting.
    pub starting: bool,
    /// Whether the service has failed.
    pub failed: bool,
    /// Whether the service starts at boot.
    pub enabled: bool,
    /// The PID of the main process.
    pub pid: Option<u32>,
    /// The time at which the service became active, in milliseconds since the Unix epoch.
    pub active_since_unix_ms: Option<u64>,
}

/// Packages of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageFacts {
    /// The package manager: `apt`, `dnf`, `apk`, or `lab` on a lab host, which shares its machine's
    /// packages. `None` if none of these is available.
    pub manager: Option<String>,
    /// The requested packages that are installed. One that another package provides is listed as
    /// `NAME (provided)`.
    pub installed: Vec<String>,
}

/// Returns the entry of [`PackageFacts::installed`] for a `name` that an installed package provides.
pub fn provided_package(name: &str) -> String {
    format!("{name} (provided)")
}

/// A user of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserFacts {
    /// The UID.
    pub uid: u32,
    /// The GID of the primary group.
    pub gid: u32,
    /// Home directory.
    pub home: String,
    /// Login shell.
    pub shell: String,
    /// The GECOS comment.
    pub comment: String,
    /// The sorted names of the supplementary groups.
    pub groups: Vec<String>,
    /// Name of the primary group.
    pub group: String,
}

/// The process that listens on a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortListener {
    /// The PID, if it is visible.
    pub pid: Option<u32>,
    /// The command name, if it is visible.
    pub process: Option<String>,
}

/// The result of one successful [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeResult {
    /// The change succeeded and has no further result.
    Ok,
    /// The result of [`Change::Run`].
    Output(Output),
    /// The result of [`Change::Http`].
    Http(HostHttpResponse),
    /// The result of [`Change::PutFile`] with a backup: the path of the backup.
    Kept(String),
    /// The result of [`Change::SaveK3sSnapshot`].
    Snapshot(SavedSnapshot),
    /// The result of [`Change::Inspect`]; `None` if the path does not exist.
    Path(Option<Box<PathFacts>>),
    /// The result of [`Change::Kubernetes`].
    Kubernetes(super::ApiAnswer),
}

/// A snapshot that K3s has saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSnapshot {
    /// Absolute path of the file.
    pub path: String,
    /// The reason that the snapshot is not in S3, although the server is configured to upload
    /// snapshots.
    pub s3_error: Option<String>,
}

/// The failure of a read or a change on the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct HostError {
    /// The kind of error.
    pub kind: HostErrorKind,
    /// A lower-case description that includes the affected path or name.
    pub message: String,
    /// Advice on fixing the error.
    pub hint: Option<String>,
}

/// Kinds of [`HostError`] that a caller may act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostErrorKind {
    /// The object does not exist.
    NotFound,
    /// Permission was denied.
    Permission,
    /// No space left.
    DiskFull,
    /// Read-only file system.
    ReadOnly,
    /// The operation timed out.
    Timeout,
    /// The data exceeds the requested limit.
    TooLarge,
    /// The service did not start or died.
    Service,
    /// Another operator holds the lock.
    Locked,
    /// The host has changed since the reads from which a change was planned.
    Conflict,
    /// Anything else.
    Other,
}
