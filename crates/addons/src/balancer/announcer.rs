//! Holds the addresses of Services on this host, and tells the network about them.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use if_addrs::IfAddr;
use ipnet::Ipv4Net;
use k3sup_rs_kube::Client;
use tokio::sync::watch;

use super::host_ports::BusyPorts;
use super::{Orders, Report};
use crate::nodes::OwnNode;
use crate::{Failures, Settings, program};

/// The interval at which addresses are renewed and announced, and ports are checked.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// The seconds after which the kernel drops an address. It outlasts a restart of the node, but not a stop.
const LIFETIME: u32 = 60;

/// Carries out the orders of the node called `name`.
pub async fn serve(client: &Client, name: &str, settings: &Settings, is_server: bool) {
    // A report may wait for the API for longer than an address lives.
    let (sender, mut latest) = watch::channel(BTreeSet::new());
    let renew = async {
        let mut failures = Failures::default();
        loop {
            let addresses = latest.borrow_and_update().clone();
            for address in addresses {
                failures.note(&format!("hold {address}"), hold(address).await);
            }
            tokio::select! {
                _ = tokio::time::timeout(RENEWAL_INTERVAL, latest.changed()) => {}
                () = failures.retry() => {}
            }
        }
    };
    futures::join!(renew, follow_orders(OwnNode::new(client, name), settings, is_server, &sender));
}

async fn follow_orders(
    mut own: OwnNode<'_>,
    settings: &Settings,
    is_server: bool,
    holding: &watch::Sender<BTreeSet<Ipv4Addr>>,
) {
    let (mut failures, mut ports) = (Failures::default(), None);
    loop {
        tokio::select! {
            _ = tokio::time::timeout(RENEWAL_INTERVAL, own.changed()) => {}
            () = failures.retry() => {}
        }
        let Some(node) = own.get() else { continue };
        let (Orders { mut hold, check, .. }, before) = (node.message(), node.message::<Report>());
        let addresses = Vec::from_iter(node.address().into_iter().chain(settings.virtual_ip));
        hold.retain(|address| !addresses.contains(address));
        let former = &before.held | &*holding.borrow();
        for address in hold.difference(&holding.borrow()) {
            tracing::info!("addons: answering for {address}");
        }
        holding.send_if_modified(|held| std::mem::replace(held, hold.clone()) != hold);
        for address in former.difference(&hold).filter(|address| !addresses.contains(address)) {
            failures.note(&format!("release {address}"), release(*address).await);
        }
        let ports = ports.get_or_insert_with(|| BusyPorts::new(&before.busy));
        let report = ports.among(&check, &addresses).await.and_then(|busy| {
            let subnets = networks()?.into_iter().filter(|(_, own)| own.prefix_len() < 32);
            let subnets = subnets.map(|(_, own)| own.trunc().to_string()).collect();
            Ok(Report { is_server, subnets, held: hold, free: &check - &busy, busy })
        });
        match report {
            Ok(report) => failures.note("report on the addresses", own.post(&report).await),
            Err(error) => failures.note("read the host's addresses and ports", Err(error)),
        }
    }
}

/// Returns the host's IPv4 addresses, each with its interface.
fn networks() -> io::Result<Vec<(String, Ipv4Net)>> {
    let network = |interface: if_addrs::Interface| match interface.addr {
        IfAddr::V4(own) if !own.is_loopback() => {
            Some((interface.name, Ipv4Net::new(own.ip, own.prefixlen).ok()?))
        }
        _ => None,
    };
    Ok(if_addrs::get_if_addrs()?.into_iter().filter_map(network).collect())
}

/// Returns the interface whose subnet has `address`.
fn interface_for(address: Ipv4Addr) -> io::Result<Option<String>> {
    let mut subnets = networks()?.into_iter().filter(|(_, own)| own.prefix_len() < 32);
    Ok(subnets.find(|(_, own)| own.contains(&address)).map(|(name, _)| name))
}

async fn hold(address: Ipv4Addr) -> io::Result<()> {
    let interface =
        interface_for(address)?.ok_or(io::Error::other("no interface is in its subnet"))?;
    let (single, lifetime) = (format!("{address}/32"), LIFETIME.to_string());
    let lifetimes = ["valid_lft", &lifetime, "preferred_lft", "0"];
    let arguments = [&["address", "replace", &single, "dev", &interface], &lifetimes[..]].concat();
    program::run("ip", &arguments, "").await?;
    announce(&interface, address)
}

async fn release(address: Ipv4Addr) -> io::Result<()> {
    let single = Ipv4Net::from(address);
    match interface_for(address)? {
        Some(interface) if networks()?.contains(&(interface.clone(), single)) => {
            let arguments = ["address", "delete", &single.to_string(), "dev", &interface];
            program::run("ip", &arguments, "").await.map(drop)
        }
        _ => Ok(()),
    }
}

/// Broadcasts an ARP announcement (RFC 5227, section 2.3), so that neighbours forget the former holder.
#[cfg(target_os = "linux")]
fn announce(interface: &str, address: Ipv4Addr) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket};

    /// The type of the frame, and the header of a request for IPv4 over Ethernet.
    const REQUEST: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];

    let mut own = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let link = own.find_map(|entry| entry.address?.as_link_addr().copied());
    let (link, mac) = (link.and_then(|link| Some((link, link.addr()?))))
        .ok_or(io::Error::other("its interface has no MAC address"))?;
    let ip = address.octets();
    let frame = [&[0xff; 6][..], &mac, &REQUEST, &mac, &ip, &[0; 6], &ip].concat();
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn announce(_: &str, _: Ipv4Addr) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
