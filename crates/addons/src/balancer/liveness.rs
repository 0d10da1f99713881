//! Notices within seconds that a host has lost its power or its network. Kubernetes takes most of a minute.
//!
//! The kernel answers a ping, so an address stays with a host whose node only restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use rustix::net::{AddressFamily, SocketType, ipproto};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(500);

/// The number of unanswered pings in a row that make a host silent.
const MISSES_MAX: u32 = 4;

/// An echo request with its checksum, and without an identifier or data.
const ECHO: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];

#[derive(Default)]
pub(super) struct Liveness {
    misses: BTreeMap<Ipv4Addr, u32>,
    /// The current pings, which outlast a cancelled wait.
    round: Option<BoxFuture<'static, Vec<(Ipv4Addr, bool)>>>,
}

impl Liveness {
    /// Sets the hosts to ping.
    pub(super) fn follow(&mut self, hosts: impl Iterator<Item = Ipv4Addr>) {
        self.misses =
            hosts.map(|host| (host, self.misses.get(&host).copied().unwrap_or(0))).collect();
    }

    pub(super) fn silent(&self) -> BTreeSet<Ipv4Addr> {
        self.misses
            .iter()
            .filter(|(_, misses)| **misses >= MISSES_MAX)
            .map(|(host, _)| *host)
            .collect()
    }

    /// Waits until a host has fallen silent, or responds again.
    pub(super) async fn changed(&mut self) {
        let before = self.silent();
        while !self.misses.is_empty() {
            let start =
                || Box::pin(join_all(self.misses.keys().copied().map(probe))) as BoxFuture<'_, _>;
            let results = self.round.get_or_insert_with(start).await;
            self.round = None;
            for (host, has_responded) in results {
                let count = |misses: &mut u32| {
                    *misses = if has_responded { 0 } else { misses.saturating_add(1) }
                };
                self.misses.entry(host).and_modify(count);
            }
            if self.silent() != before {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

async fn probe(host: Ipv4Addr) -> (Ipv4Addr, bool) {
    let (result, ()) = futures::join!(timeout(INTERVAL, ping(host)), sleep(INTERVAL));
    (host, matches!(result, Ok(Ok(()))))
}

/// Any ICMP message from `host` will do, and a connected socket receives no other's.
async fn ping(host: Ipv4Addr) -> io::Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::ICMP))?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    rustix::net::connect(&socket, &SocketAddrV4::new(host, 0))?;
    let socket = UdpSocket::from_std(socket.into())?;
    socket.send(&ECHO).await?;
    socket.recv(&mut [0; 64]).await.map(drop)
}
