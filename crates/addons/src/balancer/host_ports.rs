//! Finds the ports that programs and pods already have on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::objects::Port;
use crate::policy::Protocol;
use crate::program;

/// The time for which a port counts as busy after its program has closed it. An SSH server that restarts, or starts
/// late in a boot, thus keeps its port.
const LINGER_TIME: Duration = Duration::from_secs(30);

/// The kernel's tables of sockets, each with the state of a socket that waits for clients.
const TABLES: [(&str, Protocol, &str); 4] = [
    ("/proc/net/tcp", Protocol::Tcp, "0A"),
    ("/proc/net/tcp6", Protocol::Tcp, "0A"),
    ("/proc/net/udp", Protocol::Udp, "07"),
    ("/proc/net/udp6", Protocol::Udp, "07"),
];

/// The times at which ports were last seen in use.
pub(super) struct BusyPorts(BTreeMap<Port, Instant>);

impl BusyPorts {
    /// Continues from the `reported` ports.
    pub(super) fn new(reported: &BTreeSet<Port>) -> Self {
        Self(reported.iter().map(|port| (*port, Instant::now())).collect())
    }

    /// Returns those of the `wanted` ports that are in use at one of `addresses`.
    pub(super) async fn among(
        &mut self,
        wanted: &BTreeSet<Port>,
        addresses: &[Ipv4Addr],
    ) -> io::Result<BTreeSet<Port>> {
        let mut used = Vec::new();
        if !wanted.is_empty() {
            used = [of_pods().await?, of_programs(addresses).await?].concat();
        }
        Ok(self.update(wanted, used))
    }

    fn update(&mut self, wanted: &BTreeSet<Port>, used: Vec<Port>) -> BTreeSet<Port> {
        self.0.extend(used.into_iter().map(|port| (port, Instant::now())));
        self.0.retain(|port, seen| wanted.contains(port) && seen.elapsed() < LINGER_TIME);
        self.0.keys().copied().collect()
    }
}

async fn of_pods() -> io::Result<Vec<Port>> {
    const CHAIN: &str = "CNI-HOSTPORT-DNAT";
    let list = async |chain| program::run("iptables", &["-w", "-t", "nat", "-S", chain], "").await;
    // The first pod with a host port creates the chain. Listing it fails until then, as it does for any other reason.
    if !list("PREROUTING").await?.contains(CHAIN) {
        return Ok(Vec::new());
    }
    Ok(list(CHAIN).await?.lines().flat_map(forwarded).collect())
}

async fn of_programs(addresses: &[Ipv4Addr]) -> io::Result<Vec<Port>> {
    let mut ports = Vec::new();
    for (path, protocol, state) in TABLES {
        let table = match tokio::fs::read_to_string(path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.ends_with('6') => {
                continue;
            }
            result => result?,
        };
        let numbers = table.lines().filter_map(|line| listening(line, state, addresses));
        ports.extend(numbers.map(|port| Port { port, protocol }));
    }
    Ok(ports)
}

/// Returns the port of a socket that has `state`, and listens on all addresses or on one of `addresses`.
fn listening(line: &str, state: &str, addresses: &[Ipv4Addr]) -> Option<u16> {
    let mut fields = line.split_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    // The kernel prints words in its own byte order. The last one is all of an IPv4 address, also within IPv6.
    let last_word = u32::from_str_radix(address.get(address.len().checked_sub(8)?..)?, 16).ok()?;
    let is_ours = address.bytes().all(|digit| digit == b'0')
        || addresses.contains(&Ipv4Addr::from(last_word.to_ne_bytes()));
    (fields.nth(1)? == state && is_ours).then(|| u16::from_str_radix(port, 16).ok())?
}

/// Returns the host ports in a rule of the `portmap` plugin.
fn forwarded(rule: &str) -> Vec<Port> {
    let value = |option| rule.split(' ').skip_while(|word| *word != option).nth(1);
    let protocol = match value("-p") {
        Some("udp") => Protocol::Udp,
        Some("sctp") => Protocol::Sctp,
        _ => Protocol::Tcp,
    };
    let numbers = value("--dports").into_iter().flat_map(|list| list.split(','));
    numbers.filter_map(|number| Some(Port { port: number.parse().ok()?, protocol })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_busy_at_its_own_address_and_stays_so_while_its_program_restarts() {
        let (address, other) = (Ipv4Addr::new(127, 3, 2, 1), Ipv4Addr::new(127, 3, 2, 2));
        let listener = std::net::TcpListener::bind((address, 0)).unwrap();
        let wanted =
            [Port { port: listener.local_addr().unwrap().port(), protocol: Protocol::Tcp }].into();
        let mut ports = BusyPorts::new(&BTreeSet::new());
        assert_eq!(ports.update(&wanted, of_programs(&[other]).await.unwrap()), BTreeSet::new());
        assert_eq!(ports.update(&wanted, of_programs(&[address]).await.unwrap()), wanted);
        drop(listener);
        assert_eq!(ports.update(&wanted, of_programs(&[address]).await.unwrap()), wanted);
    }

    #[test]
    fn wildcard_sockets_and_host_ports_are_read() {
        let line =
            |state| format!("0: {0}:08AE {0}:0000 {state} 00000000:00000000", "0".repeat(32));
        assert_eq!(
            ["0A", "01"].map(|state| listening(&line(state), "0A", &[])),
            [Some(2222), None]
        );
        let rule = r#"-A CNI-HOSTPORT-DNAT -p udp -m comment --comment "dnat" -m multiport --dports 53,67 -j CNI-DN-3f"#;
        assert_eq!(
            Vec::from_iter(forwarded(rule).iter().map(Port::to_string)),
            ["53/UDP", "67/UDP"]
        );
    }
}
