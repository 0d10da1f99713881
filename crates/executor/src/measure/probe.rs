//! Checks whether a port on another host is reachable from this one, and measures the round-trip
//! time.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use k3sup_rs_core::limits::PEER_PORT;
use k3sup_rs_protocol::{ProbeEndpoint, ProbeOutcome};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::listeners::socket_address;

/// The number of connections to time. The fastest is reported, because the others may have waited
/// for a CPU.
const TRIES: usize = 3;

/// The time to wait for a reply before resending a datagram, which may have been lost.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(300);

/// An amount of data that needs a full-sized packet, even with jumbo frames.
const LARGE_BYTES: usize = 10_000;

/// The time in which that data must be acknowledged. It allows for `net.ipv4.tcp_mtu_probing`.
const LARGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes `endpoint`. If `greeting` is given, the listener must respond with it; any other listener
/// is reported as `ProbeOutcome::Stranger`.
pub(super) async fn probe(
    endpoint: &ProbeEndpoint,
    greeting: Option<&str>,
    timeout_ms: u64,
) -> ProbeOutcome {
    let address = match socket_address(endpoint) {
        Ok(address) => address,
        Err(error) => return ProbeOutcome::Failed(error.to_string()),
    };
    let limit = Duration::from_millis(timeout_ms);
    let attempt = async {
        if endpoint.udp {
            probe_udp(address, greeting.unwrap_or_default()).await
        } else {
            probe_tcp(address, greeting).await
        }
    };
    let outcome = match timeout(limit, attempt).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(error)) => classify_error(&error),
        Err(_) => ProbeOutcome::TimedOut,
    };
    // Connections and heartbeats pass a path with too small an MTU, but replication does not.
    if matches!(outcome, ProbeOutcome::Yes { .. })
        && endpoint.port == PEER_PORT
        && loses_large_packets(address, greeting, limit).await == Some(true)
    {
        return ProbeOutcome::large_packets_lost();
    }
    outcome
}

/// Sends full-sized packets, and returns whether the peer's kernel fails to acknowledge them. The
/// program that listens need not respond.
async fn loses_large_packets(
    address: SocketAddr,
    greeting: Option<&str>,
    limit: Duration,
) -> Option<bool> {
    let send = async {
        let mut stream = TcpStream::connect(address).await?;
        // With unread data, closing would reset the connection instead of waiting.
        stream.read_exact(&mut vec![0; greeting.map_or(0, |line| line.len() + 1)]).await?;
        stream.write_all(&vec![0; LARGE_BYTES]).await?;
        stream.into_std()
    };
    let stream = timeout(limit, send).await.ok()?.ok()?;
    // Closing then blocks until everything is acknowledged, or for at most this time.
    rustix::net::sockopt::set_socket_linger(&stream, Some(LARGE_TIMEOUT)).ok()?;
    let close = move || {
        let started_at = Instant::now();
        drop(stream);
        started_at.elapsed() > LARGE_TIMEOUT * 9 / 10
    };
    tokio::task::spawn_blocking(close).await.ok()
}

fn classify_error(error: &std::io::Error) -> ProbeOutcome {
    match error.kind() {
        ErrorKind::ConnectionRefused => ProbeOutcome::Refused,
        ErrorKind::TimedOut => ProbeOutcome::TimedOut,
        _ => ProbeOutcome::Failed(error.to_string()),
    }
}

async fn probe_tcp(address: SocketAddr, greeting: Option<&str>) -> std::io::Result<ProbeOutcome> {
    let mut best_rtt_us = u64::MAX;
    for _ in 0..TRIES {
        let started_at = Instant::now();
        let mut stream = TcpStream::connect(address).await?;
        best_rtt_us = best_rtt_us.min(micros(started_at));
        let Some(expected) = greeting else { continue };
        let mut received = vec![0; expected.len()];
        let read = stream.read_exact(&mut received).await;
        if read.is_err() || received != expected.as_bytes() {
            return Ok(ProbeOutcome::Stranger);
        }
    }
    Ok(ProbeOutcome::Yes { rtt_us: best_rtt_us })
}

async fn probe_udp(address: SocketAddr, greeting: &str) -> std::io::Result<ProbeOutcome> {
    let bind_address = if address.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((bind_address, 0)).await?;
    socket.connect(address).await?;
    let mut received = vec![0; 512];
    // The caller's timeout ends this loop.
    loop {
        let started_at = Instant::now();
        socket.send(greeting.as_bytes()).await?;
        if let Ok(length) = timeout(DATAGRAM_TIMEOUT, socket.recv(&mut received)).await {
            let rtt_us = micros(started_at);
            let matches_greeting = received.get(..length?) == Some(greeting.as_bytes());
            return Ok(if matches_greeting {
                ProbeOutcome::Yes { rtt_us }
            } else {
                ProbeOutcome::Stranger
            });
        }
    }
}

fn micros(started_at: Instant) -> u64 {
    u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use k3sup_rs_protocol::ListenOutcome;

    use super::*;
    use crate::measure::ProbeListeners;

    const LIMIT_MS: u64 = 20_000;

    /// Returns `port` on an address of this process. Probing for a free port would not do: a child that another test
    /// is just starting holds a copy of the probing socket.
    fn own_endpoint(port: u16, udp: bool) -> ProbeEndpoint {
        let address = Ipv4Addr::from(0x7f80_0000 | std::process::id()).to_string();
        ProbeEndpoint { address, port, udp }
    }

    #[tokio::test]
    async fn a_listener_is_reached_and_known_by_its_greeting_until_it_stops() {
        for udp in [false, true] {
            let listeners = ProbeListeners::default();
            let target = own_endpoint(21_001, udp);
            let wanted = std::slice::from_ref(&target);
            assert_eq!(listeners.open(wanted, "hello s1", 60_000).await, [ListenOutcome::Open]);
            let outcome = probe(&target, Some("hello s1"), LIMIT_MS).await;
            assert_matches!(outcome, ProbeOutcome::Yes { .. });
            // Another session finds the port in use.
            assert_eq!(
                ProbeListeners::default().open(wanted, "x", 60_000).await,
                [ListenOutcome::Taken]
            );
            listeners.close().await;
            assert_eq!(probe(&target, Some("hello s1"), LIMIT_MS).await, ProbeOutcome::Refused);
            // The port can be reused immediately.
            assert_eq!(listeners.open(wanted, "again", 60_000).await, [ListenOutcome::Open]);
        }
    }

    #[tokio::test]
    async fn large_packets_reach_a_listener_that_never_reads() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let limit = Duration::from_millis(LIMIT_MS);
        let result = loses_large_packets(listener.local_addr().unwrap(), None, limit).await;
        assert_eq!(result, Some(false));
    }

    #[tokio::test]
    async fn wrong_greeting_is_detected() {
        let listeners = ProbeListeners::default();
        let target = own_endpoint(21_002, false);
        listeners.open(std::slice::from_ref(&target), "hello s1", 60_000).await;
        assert_eq!(probe(&target, Some("hello s2"), LIMIT_MS).await, ProbeOutcome::Stranger);
        // Without an expected greeting, any listener counts as reached.
        let outcome = probe(&target, None, LIMIT_MS).await;
        assert_matches!(outcome, ProbeOutcome::Yes { .. });
    }

    #[tokio::test]
    async fn listeners_expire() {
        let listeners = ProbeListeners::default();
        let target = own_endpoint(21_003, false);
        listeners.open(std::slice::from_ref(&target), "hello", 1).await;
        while probe(&target, None, LIMIT_MS).await != ProbeOutcome::Refused {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn timeouts_and_invalid_addresses_are_reported() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let silent = ProbeEndpoint { address: "127.0.0.1".to_owned(), port, udp: false };
        assert_eq!(probe(&silent, Some("hello"), 200).await, ProbeOutcome::TimedOut);
        let nowhere = ProbeEndpoint { address: "localhost".to_owned(), port: 1, udp: false };
        assert_matches!(probe(&nowhere, None, LIMIT_MS).await, ProbeOutcome::Failed(_));
        let opened = ProbeListeners::default().open(&[nowhere], "x", 1_000).await;
        assert_matches!(opened.as_slice(), [ListenOutcome::Failed(_)], "{opened:?}");
    }
}
