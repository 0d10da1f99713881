//! Opens the transport to a host's SSH server: a TCP connection, a proxy command, or a channel
//! through a jump host.

use std::net::SocketAddr;
use std::time::Duration;

use k3sup_rs_core::address::authority;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::channel::Connection;
use super::proxy::ProxyProcess;
use super::quick_ack::with_quick_acks;
use super::source;
use crate::shell::Distance;
use crate::target::{ConnectOptions, Family, ProgressFn, SshTarget};
use crate::{RemoteError, Route};

/// A bidirectional byte stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The default timeout with a proxy command, which may first have to log in to a service.
const PROXY_TIMEOUT: Duration = Duration::from_secs(60);

/// An open transport to an SSH server.
pub(super) struct SshTransport {
    pub(super) stream: Box<dyn Stream>,
    /// The address of the remote end.
    pub(super) peer: String,
    /// The network distance to the host.
    pub(super) distance: Distance,
    /// The connection to the jump host, if any.
    pub(super) via: Option<Connection>,
    /// The process that carries the stream, if any.
    pub(super) proxy: Option<ProxyProcess>,
}

/// Returns the connection timeout for `target`.
pub(super) fn limit(target: &SshTarget, route: &Route, options: &ConnectOptions) -> Duration {
    let least = if route.proxy.is_some() { PROXY_TIMEOUT } else { Duration::ZERO };
    target.connect_timeout.unwrap_or(options.connect_timeout.max(least))
}

/// Opens a transport to `target`.
pub(super) async fn dial(
    target: &SshTarget,
    route: &Route,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<SshTransport, RemoteError> {
    let limit = limit(target, route, options);
    if let Some(command) = &route.proxy {
        let (stream, process) = command.open(limit).await.map_err(|error| {
            unreachable_error(target, &format!("{} failed: {error}", command.label), None)
        })?;
        return Ok(SshTransport {
            stream,
            peer: authority(&target.address, target.port),
            distance: Distance::Far,
            via: None,
            proxy: Some(process),
        });
    }
    let Some(hop) = &target.via else {
        let started_at = std::time::Instant::now();
        let (stream, peer) = connect_tcp(target, route, limit).await?;
        let distance = if peer.ip().is_loopback() {
            Distance::Local
        } else {
            Distance::from_round_trip(started_at.elapsed())
        };
        return Ok(SshTransport {
            stream: Box::new(with_quick_acks(stream)),
            peer: peer.to_string(),
            distance,
            via: None,
            proxy: None,
        });
    };
    let hop_route = route.via.clone().unwrap_or_default();
    let via = options.hops.connection(hop, &hop_route, options, progress).await?;
    let jump_host_error = |reason: &str| {
        let hop = format!("through jump host {}: {reason}", hop.address);
        unreachable_error(
            target,
            &hop,
            Some("check that the jump host can reach the target host and allows TCP forwarding"),
        )
    };
    let port = u32::from(target.port);
    // The last two arguments give the originator, for which we send a placeholder, like `ssh -W`.
    let open = via.handle.channel_open_direct_tcpip(&target.address, port, "127.0.0.1", 0);
    let channel = match timeout(limit, open).await {
        Ok(Ok(channel)) => channel,
        Ok(Err(error)) => return Err(jump_host_error(&error.to_string())),
        Err(_) => {
            return Err(jump_host_error(&format!("no response within {} s", limit.as_secs_f32())));
        }
    };
    Ok(SshTransport {
        stream: Box::new(channel.into_stream()),
        peer: format!("{}:{}", target.address, target.port),
        distance: Distance::Far,
        via: Some(via),
        proxy: None,
    })
}

/// Connects to the first of the host's addresses that accepts the connection.
async fn connect_tcp(
    target: &SshTarget,
    route: &Route,
    limit: Duration,
) -> Result<(TcpStream, SocketAddr), RemoteError> {
    let lookup = tokio::net::lookup_host((target.address.as_str(), target.port));
    let addresses: Vec<SocketAddr> = match timeout(limit, lookup).await {
        Ok(Ok(addresses)) => {
            addresses.filter(|address| matches_family(*address, target.family)).collect()
        }
        Ok(Err(error)) => {
            let reason = format!("cannot resolve the host name: {error}");
            return Err(unreachable_error(target, &reason, Some("check ansible_host")));
        }
        Err(_) => return Err(unreachable_error(target, "resolving the host name timed out", None)),
    };
    let mut reason = "the host name resolves to no address".to_owned();
    for address in addresses {
        match timeout(limit, source::connect(route.source.as_ref(), address)).await {
            Ok(Ok(stream)) => {
                // Disabling Nagle's algorithm only lowers the latency of the frame protocol, so a
                // failure is harmless.
                let _ = stream.set_nodelay(true);
                return Ok((stream, address));
            }
            Ok(Err(error)) => reason = error.to_string(),
            Err(_) => reason = format!("no response within {} s", limit.as_secs_f32()),
        }
    }
    Err(unreachable_error(
        target,
        &reason,
        Some("check that the host is up and that sshd listens on this address and port"),
    ))
}

fn matches_family(address: SocketAddr, family: Family) -> bool {
    match family {
        Family::Any => true,
        Family::V4 => address.is_ipv4(),
        Family::V6 => address.is_ipv6(),
    }
}

/// Builds the error for a failed connection to `target`.
pub(super) fn unreachable_error(
    target: &SshTarget,
    reason: &str,
    hint: Option<&str>,
) -> RemoteError {
    let SshTarget { address, port, .. } = target;
    let endpoint = authority(address, *port);
    RemoteError::Unreachable {
        message: format!("cannot connect to {endpoint}: {reason}"),
        hint: hint.map(str::to_owned),
    }
}
