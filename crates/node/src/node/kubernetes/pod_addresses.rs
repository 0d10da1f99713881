//! Releases the addresses and host ports of pods that no longer exist, and the addresses outside the node's network.
//!
//! The `host-local` plugin reserves an address with a file that outlives a reboot. If the runtime
//! loses the sandbox, as in a power cut, nothing deletes the file, and the range fills up.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use ipnet::Ipv4Net;
use k3sup_rs_addons::policy::{BRIDGE, RESERVATIONS};

use super::cri;
use super::packet_filter::HostPortRule;

const INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reservation {
    path: PathBuf,
    /// The sandbox's ID, which a power cut may have left empty.
    sandbox: String,
}

impl Reservation {
    fn read(path: PathBuf) -> Option<Self> {
        path.file_name()?.to_str()?.parse::<IpAddr>().ok()?;
        let sandbox = fs::read_to_string(&path).ok()?.lines().next().unwrap_or("").to_owned();
        Some(Self { path, sandbox })
    }

    fn is_outside(&self, network: Ipv4Net) -> bool {
        let address = self.path.file_name().and_then(|it| it.to_str()?.parse::<Ipv4Addr>().ok());
        address.is_some_and(|it| !network.contains(&it))
    }

    /// Deletes the file, unless another sandbox has the address by now.
    fn release(&self) -> io::Result<()> {
        if Self::read(self.path.clone()).as_ref() == Some(self) {
            fs::remove_file(&self.path)?;
            tracing::info!("released {}: its pod no longer exists", self.path.display());
        }
        Ok(())
    }
}

/// Releases each reservation that two consecutive searches find unused. Never returns.
pub(super) async fn maintain(runtime_socket: &Path) {
    let mut previous = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        // The runtime has its own health check, and another CNI plugin has no such directory.
        let current = search(runtime_socket).await.unwrap_or_default();
        if let Err(error) = current.intersection(&previous).try_for_each(Reservation::release) {
            tracing::warn!("cannot release an address in {RESERVATIONS}: {error}");
        }
        previous = current;
        if let Err(error) = release_host_ports(runtime_socket).await {
            tracing::debug!("cannot compare the host ports with the pods: {error}");
        }
    }
}

/// Deletes the rules of former pods, which a firewall restores if it has saved them. A new pod has its address before
/// its rules, so these are read first.
async fn release_host_ports(runtime_socket: &Path) -> io::Result<()> {
    let mut rules = HostPortRule::list().await;
    if rules.is_empty() {
        return Ok(());
    }
    let mut present = cri::ready_sandbox_ids(runtime_socket, &[]).await?;
    present.extend(read_all(Path::new(RESERVATIONS))?.into_iter().map(|it| it.sandbox));
    rules.retain(|rule| !present.contains(&rule.sandbox));
    for rule in rules {
        match rule.delete().await {
            Ok(()) => tracing::info!("released a host port of the former pod {}", rule.sandbox),
            Err(error) => tracing::warn!("cannot release a host port of a former pod: {error}"),
        }
    }
    Ok(())
}

/// Restarts the pods whose addresses are outside the node's `network`, which changes when its Node is deleted and
/// registered again. Such a pod stays ready, but no other node has a route to it.
pub(super) async fn restart_pods_outside(
    runtime_socket: &Path,
    network: Ipv4Net,
) -> io::Result<()> {
    let outside =
        read_all(Path::new(RESERVATIONS))?.into_iter().filter(|it| it.is_outside(network));
    let mut ids: Vec<String> = outside.map(|it| it.sandbox).collect();
    if !ids.is_empty() {
        let ready = cri::ready_sandbox_ids(runtime_socket, &[]).await?;
        ids.retain(|id| ready.contains(id));
    }
    if ids.is_empty() {
        return Ok(());
    }
    tracing::info!("restarting the pods with addresses outside the node's network {network}");
    cri::stop_pods(runtime_socket, &ids).await
}

async fn search(runtime_socket: &Path) -> io::Result<BTreeSet<Reservation>> {
    let reservations = read_all(Path::new(RESERVATIONS))?;
    let sandboxes = cri::sandbox_ids(runtime_socket).await?;
    let ports = fs::read_dir(format!("/sys/class/net/{BRIDGE}/brif"))?.count();
    Ok(unused(reservations, &sandboxes, ports))
}

fn read_all(directory: &Path) -> io::Result<Vec<Reservation>> {
    Ok(fs::read_dir(directory)?.filter_map(|entry| Reservation::read(entry.ok()?.path())).collect())
}

/// Returns the reservations of unknown sandboxes, if the known ones account for all `ports` of the
/// bridge. A further port belongs to a pod that is starting, or that runs without the runtime.
fn unused(all: Vec<Reservation>, sandboxes: &[String], ports: usize) -> BTreeSet<Reservation> {
    let (known, unknown): (BTreeSet<_>, _) =
        all.into_iter().partition(|it| sandboxes.contains(&it.sandbox));
    if ports > known.len() { BTreeSet::new() } else { unknown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_no_pod_can_have_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["lock", "10.42.0.2", "10.42.0.3", "10.42.0.4", "10.42.0.5"]
            .map(|name| directory.path().join(name));
        for (path, text) in paths.iter().zip(["", "known\r\neth0", "lost\r\neth0", "", "ending"]) {
            fs::write(path, text).unwrap();
        }
        let find = |ports| unused(read_all(directory.path()).unwrap(), &["known".into()], ports);
        assert_eq!(find(2), BTreeSet::new());
        let found = find(1);
        fs::write(&paths[4], "new\r\neth0").unwrap();
        found.iter().try_for_each(Reservation::release).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, true, false, false, true]);
    }
}
