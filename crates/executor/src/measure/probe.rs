//! Checks whether a port on another host is reachable from this one, and measures the round-trip
//! time.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::{ProbeEndpoint, ProbeOutcome};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::listeners::socket_address;

/// The number of connections to time. The fastest is reported, because the others may have waited
/// for a CPU.
const TRIES: usize = 3;

/// The time to wait for a reply before resending a datagram, which may have been lost.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(300);

/// Probes `endpoint`. If `greeting` is given, the listener must respond with it.
pub(super) async fn probe(
    endpoint: &ProbeEndpoint,
    greeting: Option<&str>,
    timeout_ms: u64,
) -> ProbeOutcome {
    let at = match socket_address(endpoint) {
        Ok(at) => at,
        Err(error) => return ProbeOutcome::Failed(error.to_string()),
    };
    let limit = Duration::from_millis(timeout_ms);
    let work = async {
        if endpoint.udp {
            probe_udp(at, greeting.unwrap_or_default()).await
        } else {
            probe_tcp(at, greeting).await
        }
    };
    match timeout(limit, work).await {
        Ok(Ok(reached)) => reached,
        Ok(Err(error)) => classify_error(&error),
        Err(_) => ProbeOutcome::TimedOut,
    }
}

fn classify_error(error: &std::io::Error) -> ProbeOutcome {
    match error.kind() {
        ErrorKind::ConnectionRefused => ProbeOutcome::Refused,
        ErrorKind::TimedOut => ProbeOutcome::TimedOut,
        _ => ProbeOutcome::Failed(error.to_string()),
    }
}

async fn probe_tcp(at: SocketAddr, greeting: Option<&str>) -> std::io::Result<ProbeOutcome> {
    let mut best = u64::MAX;
    for _ in 0..TRIES {
        let started_at = Instant::now();
        let mut stream = TcpStream::connect(at).await?;
        best = best.min(micros(started_at));
        let Some(expected) = greeting else { continue };
        let mut received = vec![0; expected.len()];
        let read = stream.read_exact(&mut received).await;
        if read.is_err() || received != expected.as_bytes() {
            return Ok(ProbeOutcome::Stranger);
        }
    }
    Ok(ProbeOutcome::Yes { rtt_us: best })
}

async fn probe_udp(at: SocketAddr, greeting: &str) -> std::io::Result<ProbeOutcome> {
    let any = if at.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(at).await?;
    let mut received = vec![0; 512];
    // The caller's timeout ends this loop.
    loop {
        let started_at = Instant::now();
        socket.send(greeting.as_bytes()).await?;
        if let Ok(length) = timeout(DATAGRAM_TIMEOUT, socket.recv(&mut received)).await {
            let rtt_us = micros(started_at);
            let is_ours = received.get(..length?) == Some(greeting.as_bytes());
            return Ok(if is_ours { ProbeOutcome::Yes { rtt_us } } else { ProbeOutcome::Stranger });
        }
    }
}

fn micros(started_at: Instant) -> u64 {
    u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::protocol::ListenOutcome;

    use super::*;
    use crate::measure::ProbeListeners;

    const LIMIT_MS: u64 = 20_000;

    fn endpoint(port: u16, udp: bool) -> ProbeEndpoint {
        ProbeEndpoint { address: "127.0.0.1".to_owned(), port, udp }
    }

    /// Returns a port that was free a moment ago.
    fn free_port(udp: bool) -> u16 {
        if udp {
            std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
        } else {
            std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
        }
    }

    #[tokio::test]
    async fn a_listener_is_reached_and_known_by_its_greeting_until_it_stops() {
        for udp in [false, true] {
            let listeners = ProbeListeners::default();
            let door = endpoint(free_port(udp), udp);
            let wanted = std::slice::from_ref(&door);
            assert_eq!(listeners.open(wanted, "hello s1", 60_000).await, [ListenOutcome::Open]);
            let reached = probe(&door, Some("hello s1"), LIMIT_MS).await;
            assert!(matches!(reached, ProbeOutcome::Yes { .. }), "{reached:?}");
            // Another session finds the port in use.
            assert_eq!(
                ProbeListeners::default().open(wanted, "x", 60_000).await,
                [ListenOutcome::Taken]
            );
            listeners.close().await;
            assert_eq!(probe(&door, Some("hello s1"), LIMIT_MS).await, ProbeOutcome::Refused);
            // The port can be reused immediately.
            assert_eq!(listeners.open(wanted, "again", 60_000).await, [ListenOutcome::Open]);
        }
    }

    #[tokio::test]
    async fn wrong_greeting_is_detected() {
        let listeners = ProbeListeners::default();
        let door = endpoint(free_port(false), false);
        listeners.open(std::slice::from_ref(&door), "hello s1", 60_000).await;
        assert_eq!(probe(&door, Some("hello s2"), LIMIT_MS).await, ProbeOutcome::Stranger);
        // Without an expected greeting, any listener counts as reached.
        let reached = probe(&door, None, LIMIT_MS).await;
        assert!(matches!(reached, ProbeOutcome::Yes { .. }), "{reached:?}");
    }

    #[tokio::test]
    async fn listeners_expire() {
        let listeners = ProbeListeners::default();
        let door = endpoint(free_port(false), false);
        listeners.open(std::slice::from_ref(&door), "hello", 1).await;
        while probe(&door, None, LIMIT_MS).await != ProbeOutcome::Refused {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn timeouts_and_invalid_addresses_are_reported() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = endpoint(listener.local_addr().unwrap().port(), false);
        assert_eq!(probe(&silent, Some("hello"), 200).await, ProbeOutcome::TimedOut);
        let nowhere = ProbeEndpoint { address: "localhost".to_owned(), port: 1, udp: false };
        assert!(matches!(probe(&nowhere, None, LIMIT_MS).await, ProbeOutcome::Failed(_)));
        let opened = ProbeListeners::default().open(&[nowhere], "x", 1_000).await;
        assert!(matches!(opened.as_slice(), [ListenOutcome::Failed(_)]), "{opened:?}");
    }
}
