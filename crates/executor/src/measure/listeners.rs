//! Temporary listeners for connectivity probes. They send a greeting to each client, so that
//! another host can verify that it reached this executor.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_cluster::protocol::{ListenOutcome, ProbeEndpoint};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

/// The maximum lifetime of the listeners.
const LIFETIME_MAX: Duration = Duration::from_secs(120);

/// The maximum duration of one client connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The probe listeners of a session. They close when the session ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbeListeners(Arc<Mutex<Option<JoinHandle<()>>>>);

impl ProbeListeners {
    /// Replaces the open listeners with one on each of `endpoints`, which stay open for `for_ms`
    /// milliseconds, up to `LIFETIME_MAX`. Returns one result for each, in order.
    pub(super) async fn open(
        &self,
        endpoints: &[ProbeEndpoint],
        greeting: &str,
        for_ms: u64,
    ) -> Vec<ListenOutcome> {
        self.close().await;
        let greeting: Arc<str> = greeting.into();
        let mut listener_tasks = JoinSet::new();
        let mut outcomes = Vec::new();
        for endpoint in endpoints {
            outcomes.push(match open(endpoint, &greeting, &mut listener_tasks).await {
                Ok(()) => ListenOutcome::Open,
                Err(error) if error.kind() == ErrorKind::AddrInUse => ListenOutcome::Taken,
                Err(error) => ListenOutcome::Failed(error.to_string()),
            });
        }
        let lifetime = Duration::from_millis(for_ms).min(LIFETIME_MAX);
        let expiry_task = tokio::spawn(async move {
            tokio::time::sleep(lifetime).await;
            drop(listener_tasks);
        });
        *self.0.lock() = Some(expiry_task);
        outcomes
    }

    /// Closes all listeners. The ports are free when this returns.
    pub(super) async fn close(&self) {
        let expiry_task = self.0.lock().take();
        if let Some(expiry_task) = expiry_task {
            expiry_task.abort();
            // A cancellation error is expected here.
            let _ = expiry_task.await;
        }
    }
}

async fn open(
    endpoint: &ProbeEndpoint,
    greeting: &Arc<str>,
    listener_tasks: &mut JoinSet<()>,
) -> std::io::Result<()> {
    let address = socket_address(endpoint)?;
    let greeting = Arc::clone(greeting);
    if endpoint.udp {
        let socket = UdpSocket::bind(address).await?;
        listener_tasks.spawn(echo(socket, greeting));
    } else {
        let listener = TcpListener::bind(address).await?;
        listener_tasks.spawn(greet_all(listener, greeting));
    }
    Ok(())
}

/// Returns the socket address of an endpoint.
pub(super) fn socket_address(endpoint: &ProbeEndpoint) -> std::io::Result<SocketAddr> {
    let address: Result<IpAddr, _> = endpoint.address.parse();
    let address = address.map_err(|_| {
        std::io::Error::new(
            ErrorKind::InvalidInput,
            format!("{:?} is not an IP address", endpoint.address),
        )
    })?;
    Ok(SocketAddr::new(address, endpoint.port))
}

async fn greet_all(listener: TcpListener, greeting: Arc<str>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            // Most likely out of file descriptors, so retry shortly.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let greeting = Arc::clone(&greeting);
        connections.spawn(async move {
            // A client that disconnects early is not an error.
            let _ = timeout(CONNECTION_TIMEOUT, greet(client, &greeting)).await;
        });
    }
}

/// Sends the greeting and waits for the client to close first, so that the port is free as soon as
/// the listener closes.
async fn greet(mut client: TcpStream, greeting: &str) -> std::io::Result<()> {
    client.write_all(greeting.as_bytes()).await?;
    client.write_all(b"\n").await?;
    let mut rest = [0; 64];
    while client.read(&mut rest).await? > 0 {}
    Ok(())
}

/// Echoes datagrams that equal the greeting and ignores all others.
async fn echo(socket: UdpSocket, greeting: Arc<str>) {
    let mut buffer = vec![0; 512];
    loop {
        // This may report an error from an earlier datagram, so keep receiving.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        if buffer.get(..length) == Some(greeting.as_bytes()) {
            let _ = socket.send_to(greeting.as_bytes(), from).await;
        }
    }
}
