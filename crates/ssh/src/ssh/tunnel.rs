//! Forwards a local port through a host, like `ssh -L`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use k3sup_rs_core::address::authority;
use russh::{ChannelOpenFailure, Error};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::dial::{self, Stream};
use crate::{ConnectOptions, RemoteError, Route, SshTarget, unreachable_error};

/// A forwarded port on the control node's loopback address, which closes when this is dropped.
#[derive(Debug)]
pub struct Tunnel {
    address: SocketAddr,
    _listener: AbortOnDropHandle<()>,
}

impl Tunnel {
    /// Forwards a port to `host` and `port`, as `target` sees them. Returns `None` if `target` is
    /// behind neither a proxy nor a jump host.
    ///
    /// # Errors
    /// Returns an error if the login fails, or the server forbids forwarding.
    pub async fn open(
        target: SshTarget,
        route: Route,
        options: ConnectOptions,
        (host, port): (&str, u16),
    ) -> Result<Option<Self>, RemoteError> {
        if target.via.is_none() && route.proxy.is_none() {
            return Ok(None);
        }
        let limit = dial::limit(&target, &route, &options);
        let remote = Arc::new(RemotePort { target, route, options, host: host.to_owned(), port });
        // An address that does not answer now may do so later.
        if let Ok(Err(error)) = timeout(limit, remote.connect()).await {
            return Err(error);
        }
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let (address, listener) = bound
            .and_then(|listener| Ok((listener.local_addr()?, listener)))
            .map_err(|error| unreachable_error(format!("cannot listen on 127.0.0.1: {error}")))?;
        let task = tokio::spawn(forward(listener, remote));
        Ok(Some(Self { address, _listener: AbortOnDropHandle::new(task) }))
    }

    /// Returns the local address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

struct RemotePort {
    target: SshTarget,
    route: Route,
    options: ConnectOptions,
    host: String,
    port: u16,
}

impl RemotePort {
    /// Connects to the port, after a new login if the last one was lost. Returns `None` if nothing
    /// listens there.
    async fn connect(&self) -> Result<Option<Box<dyn Stream>>, RemoteError> {
        let Self { target, route, options, host, port } = self;
        let via = options.hops.connection(target, route, options, &|_| {}).await?;
        match via.handle.channel_open_direct_tcpip(host, u32::from(*port), "127.0.0.1", 0).await {
            Ok(channel) => Ok(Some(Box::new(channel.into_stream()))),
            Err(Error::ChannelOpenFailure(ChannelOpenFailure::ConnectFailed)) => Ok(None),
            Err(error) => Err(RemoteError::Unreachable {
                message: format!("cannot forward a port to {}: {error}", authority(host, *port)),
                hint: Some("set `AllowTcpForwarding local` in the host's sshd_config".to_owned()),
            }),
        }
    }
}

async fn forward(listener: TcpListener, remote: Arc<RemotePort>) {
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let remote = Arc::clone(&remote);
        // The client sees any failure as a closed connection.
        connections.spawn(async move {
            let _ = near.set_nodelay(true);
            if let Ok(Some(mut far)) = remote.connect().await {
                let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
            }
        });
    }
}
