//! Chooses the local address of a connection.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpSocket, TcpStream};

/// The local end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// `BindAddress`.
    Address(String),
    /// `BindInterface`.
    Interface(String),
}

/// Connects to `peer`, from `source` if given.
pub(super) async fn connect(source: Option<&Source>, peer: SocketAddr) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect(peer).await };
    let socket = source.bind(peer.is_ipv4()).await.map_err(|error| {
        io::Error::other(match source {
            Source::Address(name) => format!("BindAddress {name}: {error}"),
            Source::Interface(name) => format!("BindInterface {name}: {error}"),
        })
    })?;
    socket.connect(peer).await
}

impl Source {
    async fn bind(&self, is_ipv4: bool) -> io::Result<TcpSocket> {
        let addresses: Vec<SocketAddr> = match self {
            Self::Address(name) => tokio::net::lookup_host((name.as_str(), 0)).await?.collect(),
            Self::Interface(name) => {
                let mut interfaces = if_addrs::get_if_addrs()?;
                interfaces.retain(|interface| interface.name == *name);
                interfaces.sort_by_key(|it| it.is_loopback() || it.is_link_local());
                interfaces.iter().map(|interface| SocketAddr::new(interface.ip(), 0)).collect()
            }
        };
        let address = addresses.into_iter().find(|address| address.is_ipv4() == is_ipv4);
        let missing = if is_ipv4 { "it has no IPv4 address" } else { "it has no IPv6 address" };
        let socket = if is_ipv4 { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind(address.ok_or_else(|| io::Error::other(missing))?)?;
        Ok(socket)
    }
}
