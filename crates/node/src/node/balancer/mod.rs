//! The agent's client-side load balancer: a local port that always forwards to a live server.
//!
//! As in K3s, it fails over rather than spreading load. One server stays active until it cannot be
//! dialed, or stops serving (it hangs or has lost quorum) while another still serves. Its
//! connections are then closed, so that clients notice immediately, and another server takes over.
//! The server list survives a restart.
//!
//! The balancer only forwards bytes: TLS is end to end between client and server. It is independent
//! of tokens and the supervisor API.

mod pool;
mod state;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
pub use pool::ServerPool;
pub use state::{SavedServerList, load, save};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The timeout for dialing a server.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which each server is dialed to check that it is reachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which each server's readiness is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A server's health, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackendHealth {
    /// The server does not respond, although it may accept connections.
    Silent,
    /// The server responds that it is not ready.
    Unready,
    /// The server is ready.
    Ready,
}

/// A probe of the health of the server at an address (without port). It must enforce its own
/// timeout.
pub type HealthProbe = Arc<dyn Fn(String) -> BoxFuture<'static, BackendHealth> + Send + Sync>;

/// A local listen address and the server port that it forwards to.
#[derive(Clone, Debug)]
pub struct PortForward {
    /// The address that clients connect to.
    pub listen: SocketAddr,
    /// The port on the servers.
    pub server_port: u16,
}

/// The running balancer. Dropping it closes its ports and connections.
#[derive(Debug)]
pub struct Balancer {
    tasks: JoinSet<()>,
    addresses: Vec<SocketAddr>,
}

/// The error when the balancer cannot listen on an address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {source}")]
pub struct ListenError {
    /// The listen address.
    pub address: SocketAddr,
    /// The underlying error.
    pub source: std::io::Error,
}

impl Balancer {
    /// Listens on each forward's address and forwards to the servers of `pool`, checking their
    /// health with `probe`. The pool is shared, so all forwards fail over together.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub async fn start(
        forwards: &[PortForward],
        pool: Arc<ServerPool>,
        probe: HealthProbe,
    ) -> Result<Self, ListenError> {
        let mut tasks = JoinSet::new();
        let mut addresses = Vec::new();
        for forward in forwards {
            let wrap = |source| ListenError { address: forward.listen, source };
            let listener = TcpListener::bind(forward.listen).await.map_err(wrap)?;
            addresses.push(listener.local_addr().map_err(wrap)?);
            tasks.spawn(accept(listener, forward.server_port, Arc::clone(&pool)));
        }
        let port = forwards.first().map_or(0, |forward| forward.server_port);
        tasks.spawn(check_connectivity(Arc::clone(&pool), port));
        tasks.spawn(probe_health(pool, probe));
        Ok(Self { tasks, addresses })
    }

    /// Returns the listen addresses, in the order of the forwards.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Closes the ports and connections.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn accept(listener: TcpListener, port: u16, pool: Arc<ServerPool>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => {
                    connections.spawn(proxy_connection(client, port, Arc::clone(&pool)));
                }
                // Out of file descriptors, for example: others may be freed soon.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Dials servers, starting with the active one, until one accepts. Then forwards bytes until either
/// side closes or the server becomes unhealthy. If no server is live, the client connection is
/// closed.
async fn proxy_connection(mut client: TcpStream, port: u16, pool: Arc<ServerPool>) {
    for server in pool.candidates() {
        let Some(mut upstream) = dial(&server, port).await else {
            pool.mark_failed(&server);
            continue;
        };
        let disconnect: CancellationToken = pool.record_connection(&server);
        // Disable Nagle's algorithm to avoid delaying small requests. A failure only costs latency.
        let _ = (client.set_nodelay(true), upstream.set_nodelay(true));
        tokio::select! {
            // Connection errors concern only the two endpoints.
            _ = copy_bidirectional(&mut client, &mut upstream) => {}
            () = disconnect.cancelled() => {}
        }
        return;
    }
}

async fn dial(server: &str, port: u16) -> Option<TcpStream> {
    tokio::time::timeout(DIAL_TIMEOUT, TcpStream::connect((server, port))).await.ok()?.ok()
}

/// Periodically checks whether each server accepts connections.
async fn check_connectivity(pool: Arc<ServerPool>, port: u16) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let servers = pool.candidates();
        let checks = servers.iter().map(|server| async move { dial(server, port).await.is_some() });
        for (server, alive) in servers.iter().zip(join_all(checks).await) {
            if alive { pool.mark_healthy(server) } else { pool.mark_failed(server) }
        }
    }
}

/// Periodically probes the health of each server. The default address is skipped, because it may be
/// a load balancer.
async fn probe_health(pool: Arc<ServerPool>, probe: HealthProbe) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let servers = pool.servers();
        let healths = join_all(servers.iter().map(|server| probe(server.clone()))).await;
        let results: Vec<_> = servers.into_iter().zip(healths).collect();
        pool.apply_health(&results);
    }
}

#[cfg(test)]
mod tests;
