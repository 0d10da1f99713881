//! Temporary listeners for connectivity probes. They send a greeting to each client, so that
//! another host can verify that it reached this executor.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_protocol::{ListenOutcome, ProbeEndpoint};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The maximum lifetime of the listeners.
const LIFETIME_MAX: Duration = Duration::from_secs(120);

/// The maximum duration of one client connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The probe listeners of a session. They close when the session ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbeListeners(Arc<Mutex<JoinSet<()>>>);

/// A listener that refuses connections as soon as it is dropped. A child process that is just being started has a copy
/// of the socket, which would otherwise keep listening.
struct Listener(TcpListener);

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Read);
    }
}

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
        let lifetime = Duration::from_millis(for_ms).min(LIFETIME_MAX);
        let mut outcomes = Vec::new();
        for endpoint in endpoints {
            outcomes.push(match self.listen(endpoint, &greeting, lifetime).await {
                Ok(()) => ListenOutcome::Open,
                Err(error) if error.kind() == ErrorKind::AddrInUse => ListenOutcome::Taken,
                Err(error) => ListenOutcome::Failed(error.to_string()),
            });
        }
        outcomes
    }

    /// Closes all listeners, and waits until their sockets are closed.
    pub(super) async fn close(&self) {
        let mut tasks = std::mem::take(&mut *self.0.lock());
        tasks.shutdown().await;
    }

    async fn listen(
        &self,
        endpoint: &ProbeEndpoint,
        greeting: &Arc<str>,
        lifetime: Duration,
    ) -> std::io::Result<()> {
        let (address, greeting) = (socket_address(endpoint)?, Arc::clone(greeting));
        let server: Pin<Box<dyn Future<Output = ()> + Send>> = if endpoint.udp {
            Box::pin(echo(UdpSocket::bind(address).await?, greeting))
        } else {
            Box::pin(greet_all(Listener(TcpListener::bind(address).await?), greeting))
        };
        self.0.lock().spawn(async move {
            // A server runs until it expires.
            let _ = timeout(lifetime, server).await;
        });
        Ok(())
    }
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

async fn greet_all(listener: Listener, greeting: Arc<str>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.0.accept().await else {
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

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use super::*;

    #[tokio::test]
    async fn a_copy_of_its_socket_does_not_keep_a_listener_open() {
        let listener = Listener(TcpListener::bind("127.0.0.3:0").await.unwrap());
        let address = listener.0.local_addr().unwrap();
        let _copy = listener.0.as_fd().try_clone_to_owned().unwrap();
        drop(listener);
        let error = TcpStream::connect(address).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
}
