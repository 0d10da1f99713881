//! Finds out what a node's repository depends on: a disk, a server, and files with credentials.

use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use k3sup_rs_core::fs::local_mounts::{self, DeclaredMount, without_links};
use k3sup_rs_core::fs::mounts::{Mount, Mounts};
use serde::{Deserialize, Serialize};

use crate::config::local_path;
use crate::restic::PATH;
use crate::{Config, Result};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// The file systems whose source names a server.
const SERVED: [&str; 7] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.sshfs", "fuse.glusterfs"];

/// The other file systems whose data is on another machine.
const REMOTE: [&str; 7] = [
    "9p",
    "virtiofs",
    "fuse.ceph-fuse",
    "fuse.gcsfuse",
    "fuse.juicefs",
    "fuse.rclone",
    "fuse.s3fs",
];

/// What restic needs on a node to reach the repository.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// The mount point of the node's own file system that holds it.
    pub own_disk: Option<PathBuf>,
    /// The mount point of another machine's file system that holds it.
    pub network_mount: Option<PathBuf>,
    /// The server that holds it.
    pub server: Option<Server>,
    /// The files with credentials, in groups. restic needs one of each group.
    pub files: Vec<Vec<String>>,
}

/// A storage server, as a node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// Its name or address.
    pub name: String,
    /// Its addresses, if the name resolves.
    pub addresses: Vec<IpAddr>,
    /// Whether one of them is the node's own.
    pub is_local: bool,
}

impl Server {
    /// Resolves the host in `location`: a URL, `HOST:PORT`, or the source of a mount.
    pub async fn resolve(location: &str) -> Self {
        let name = host_of(location).to_owned();
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((&*name, 0)));
        let addresses: Vec<_> =
            found.await.into_iter().flatten().flatten().map(|it| it.ip()).collect();
        Self { is_local: addresses.iter().any(is_own_address), name, addresses }
    }
}

fn host_of(location: &str) -> &str {
    let without_scheme =
        ["https://", "http://", "//"].iter().find_map(|it| location.strip_prefix(it));
    let authority = without_scheme.unwrap_or(location).split('/').next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    }
    .unwrap_or_default()
}

/// Asks the kernel for the route, which sends nothing. Load balancers can bind any address.
fn is_own_address(address: &IpAddr) -> bool {
    let source = || {
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect((*address, 9))?;
        socket.local_addr()
    };
    address.is_loopback() || source().is_ok_and(|it| it.ip() == *address)
}

fn missing_mount(config: &Config) -> Result<Option<DeclaredMount>> {
    let Some(path) = local_path(config.location()) else { return Ok(None) };
    local_mounts::missing_above(path).map_err(|error| error.to_string())
}

/// Mounts the repository's file system if it is absent. A boot tries only once, and a NAS may be late.
pub(crate) async fn retry_mount(config: &Config) {
    let Ok(Some(mount @ DeclaredMount { is_automatic: true, .. })) = missing_mount(config) else {
        return;
    };
    let (program, arguments) = mount.command();
    let mut command = tokio::process::Command::new(program);
    command.env("PATH", PATH).args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    // Its error goes to the service's log, and the backup that follows reports the missing mount.
    if let Ok(Ok(status)) = tokio::time::timeout(MOUNT_TIMEOUT, command.status()).await
        && status.success()
    {
        tracing::info!("mounted {}", mount.point.display());
    }
}

/// Fails if the repository is below a mount point whose file system is absent. A repository there would
/// be lost with the host, and hidden by the next mount.
pub(crate) fn require_mount(config: &Config) -> Result<()> {
    let Some(mount) = missing_mount(config)? else { return Ok(()) };
    let (program, arguments) = mount.command();
    let arguments = shell_words::join(arguments);
    Err(format!("the repository is below {mount}; run `{program} {arguments}` on {}", config.node))
}

impl Storage {
    pub(crate) async fn of(config: &Config) -> Result<Self> {
        let location = config.location();
        let mut storage = match (local_path(location), location.split_once(':')) {
            (Some(path), _) => Self::of_directory(path).await?,
            (None, Some(("sftp", rest))) => Self::of_sftp(rest).await,
            (None, Some(("rest" | "s3", rest))) => {
                Self { server: Some(Server::resolve(rest).await), ..Self::default() }
            }
            _ => Self::default(),
        };
        let has = |name| config.environment.contains_key(name);
        let implied = if location.starts_with("s3:") && !has("AWS_ACCESS_KEY_ID") {
            (!has("AWS_SHARED_CREDENTIALS_FILE")).then_some("/root/.aws/credentials")
        } else if location.starts_with("rclone:") && !has("RCLONE_CONFIG") {
            Some("/root/.config/rclone/rclone.conf")
        } else {
            None
        };
        let named = config.environment.values().map(|it| it.0.expose()).chain(implied);
        storage.files.extend(named.filter(|it| is_file(it)).map(|it| vec![it.to_owned()]));
        storage.files.retain(|group| !group.is_empty());
        Ok(storage)
    }

    pub(crate) async fn of_directory(path: &Path) -> Result<Self> {
        // Resolving the path also triggers an automount, so it precedes the table.
        let path = without_links(path).unwrap_or_else(|_| path.to_owned());
        let mounts = Mounts::of_this_host().into_known().map_err(|error| error.to_string())?;
        let Some(Mount { source, point, kind, .. }) = mounts.holding(&path) else {
            return Ok(Self::default());
        };
        let point = Some(point.clone());
        Ok(if SERVED.contains(&kind.as_str()) {
            let server = Some(Server::resolve(source).await);
            Self { network_mount: point, server, ..Self::default() }
        } else if REMOTE.contains(&kind.as_str()) {
            Self { network_mount: point, ..Self::default() }
        } else {
            Self { own_disk: point, ..Self::default() }
        })
    }

    async fn of_sftp(location: &str) -> Self {
        const CONFIG: &str = "/root/.ssh/config";
        let host = host_of(location);
        let mut command = tokio::process::Command::new("ssh");
        let output = command.env("PATH", PATH).args(["-G", "--", host]).output().await;
        let text = output.map_or_default(|it| String::from_utf8_lossy_owned(it.stdout));
        let values = |keys: &[&str]| -> Vec<String> {
            let lines = text.lines().filter_map(|line| line.split_once(' '));
            let words = lines.filter(|(key, _)| keys.contains(key)).flat_map(|it| it.1.split(' '));
            words.map(|it| it.replacen('~', "/root", 1)).collect()
        };
        let existing = |keys| values(keys).into_iter().filter(|it| is_file(it)).collect();
        let mut files = vec![existing(&["identityfile"])];
        if ["ask", "true"].contains(&values(&["stricthostkeychecking"]).concat().as_str()) {
            files.push(existing(&["userknownhostsfile", "globalknownhostsfile"]));
        }
        if std::fs::read_to_string(CONFIG)
            .is_ok_and(|it| it.split_whitespace().any(|it| it == host))
        {
            files.push(vec![CONFIG.to_owned()]);
        }
        let name = values(&["hostname"]).pop().filter(|it| it != host);
        let server = Some(Server::resolve(name.as_deref().unwrap_or(location)).await);
        Self { server, files, ..Self::default() }
    }
}

fn is_file(path: &str) -> bool {
    path.starts_with('/') && Path::new(path).is_file()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_found_in_each_form_of_a_location() {
        for location in [
            "https://user:word@nas:8000/volumes",
            "nas/bucket",
            "backup@nas:/volumes",
            "//backup@nas:2022//volumes",
            "//nas/share",
            "nas:/export",
        ] {
            assert_eq!(host_of(location), "nas", "{location}");
        }
        assert_eq!(host_of("http://[fd00::1]:9000/bucket"), "fd00::1");
    }
}
