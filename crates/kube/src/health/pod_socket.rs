//! Opens sockets in the network namespace of a running pod, so that a probe needs no image.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::Path;

use futures::channel::oneshot;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpSocket;

/// The directory in which containerd mounts each pod's namespace, as `cni-ID`.
const NAMESPACES: &str = "/var/run/netns";

/// Returns a socket with the address `pod`, if that pod is on this host and this user may enter it.
pub(super) async fn open(pod: IpAddr) -> Option<TcpSocket> {
    let (sender, receiver) = oneshot::channel();
    // The thread stays in the namespace, so it must not come from a pool.
    std::thread::Builder::new().spawn(move || drop(sender.send(search(pod)))).ok()?;
    receiver.await.ok()?
}

fn search(pod: IpAddr) -> Option<TcpSocket> {
    let entries = std::fs::read_dir(NAMESPACES).ok()?.flatten();
    let mut pods = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("cni-"));
    pods.find_map(|entry| bind_in(&entry.path(), pod))
}

/// Binding succeeds only in the namespace that has `address`.
fn bind_in(namespace: &Path, address: IpAddr) -> Option<TcpSocket> {
    let namespace = File::open(namespace).ok()?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).ok()?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.ok()?;
    socket.bind((address, 0).into()).ok()?;
    // A namespace without any address yet accepts every one, but has no route to it.
    std::net::UdpSocket::bind((address, 0)).ok()?.connect((address, 9)).ok()?;
    Some(socket)
}
