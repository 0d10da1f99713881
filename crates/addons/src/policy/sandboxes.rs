//! Learns the address of a pod on this node before its first container starts.
//!
//! The `host-local` plugin reserves each address with a file that names the sandbox. The runtime then records the
//! arguments of the plugins under the sandbox's name, and these have the pod's UID.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::{fs, io};

use serde::Deserialize;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;

/// The directory of the reservations.
pub const RESERVATIONS: &str = "/var/lib/cni/networks/k3sup";

/// The directory of the runtime's records.
pub const RESULTS: &str = "/var/lib/cni/results";

pub(super) struct Sandboxes {
    /// Without it, new pods wait for their status.
    changes: Option<Receiver>,
    pods: Option<BTreeMap<Ipv4Addr, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    cni_args: Vec<(String, String)>,
}

impl Sandboxes {
    pub(super) fn watch() -> Self {
        let changes = watch_results()
            .inspect_err(|error| tracing::warn!("addons: cannot watch {RESULTS}: {error}"));
        Self { changes: changes.ok(), pods: None }
    }

    pub(super) async fn changed(&mut self) {
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        if changes.read(&mut vec![0; 4096]).await.is_err() {
            self.changes = None;
        }
        self.pods = None;
    }

    /// Returns the UID of the pod at each address.
    pub(super) fn read(&mut self) -> &BTreeMap<Ipv4Addr, String> {
        self.pods.take_if(|_| self.changes.is_none());
        self.pods.get_or_insert_with(|| read_all(Path::new(RESERVATIONS), Path::new(RESULTS)))
    }
}

fn read_all(reservations: &Path, results: &Path) -> BTreeMap<Ipv4Addr, String> {
    let read = |entry: fs::DirEntry| {
        let address = entry.file_name().to_str()?.parse().ok()?;
        let reservation = fs::read_to_string(entry.path()).ok()?;
        let name = Vec::from_iter(reservation.lines()).join("-");
        let record = fs::read(results.join(format!("k3sup-{name}"))).ok()?;
        let arguments = serde_json::from_slice::<Record>(&record).ok()?.cni_args;
        Some((address, arguments.into_iter().find(|(key, _)| key == "K8S_POD_UID")?.1))
    };
    fs::read_dir(reservations).into_iter().flatten().flatten().filter_map(read).collect()
}

#[cfg(target_os = "linux")]
fn watch_results() -> io::Result<Receiver> {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    fs::create_dir_all(RESULTS)?;
    let changes = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let events = WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO | WatchFlags::DELETE;
    inotify::add_watch(&changes, RESULTS, events)?;
    // It is read like a pipe, and Tokio has no other safe wrapper of a descriptor.
    Receiver::from_owned_fd_unchecked(changes)
}

#[cfg(not(target_os = "linux"))]
fn watch_results() -> io::Result<Receiver> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_the_sandbox_that_has_reserved_it() {
        let directory = tempfile::tempdir().unwrap();
        let record =
            |uid| format!(r#"{{"cniArgs":[["IgnoreUnknown","1"],["K8S_POD_UID","{uid}"]]}}"#);
        for (name, content) in [
            ("10.42.0.2", "new\r\neth0".to_owned()),
            ("10.42.0.3", "starting\r\neth0".to_owned()),
            ("k3sup-new-eth0", record("current")),
            ("k3sup-lost-eth0", record("earlier")),
        ] {
            fs::write(directory.path().join(name), content).unwrap();
        }
        let expected = [(Ipv4Addr::new(10, 42, 0, 2), "current".to_owned())];
        assert_eq!(read_all(directory.path(), directory.path()), expected.into());
    }
}
