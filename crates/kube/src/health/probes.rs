//! Tries connections from this host to kubelets, Services, pods and DNS servers.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k3sup_rs_protocol::health::HealthProbe;
use k3sup_rs_protocol::health::HealthProbeResult::{
    self, Failed, Inconclusive, NoRoute, Passed, PolicyRoute, WrongAnswer,
};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::pod_socket;
use crate::objects::KubeletSettings;
use crate::{Client, escape};

/// The time after which a probe has failed.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The time over which a probe's attempts are spread.
const ATTEMPT_WINDOW: Duration = Duration::from_secs(6);

/// The load average above which a host counts as overloaded.
const LOAD_PER_PROCESSOR_MAX: usize = 4;

const PROBES_AT_ONCE: usize = 128;

/// The port of the discard protocol. A pod's kernel refuses the connection, which shows that packets
/// pass both ways without involving the application.
const CLOSED_PORT: u16 = 9;

/// The header of a recursive DNS query with one question (RFC 1035, section 4.1).
const QUERY_HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];

/// A reserved name (RFC 2606) that only a name server outside the cluster knows.
const OUTSIDE_NAME: &str = "example.com";

/// The time in which the host's own name server must answer. Many hosts have none.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which a name server that has not answered is not asked again. A rollout repeats its probes.
const RESOLVER_PAUSE: Duration = Duration::from_secs(120);

/// The time at which the host's own name server has last failed to answer.
static RESOLVER_SILENT_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Returns the results of `probes`, in their order.
pub(crate) async fn run_probes(
    client: &Client,
    probes: Vec<HealthProbe>,
) -> Vec<HealthProbeResult> {
    futures::stream::iter(probes).map(|it| run(client, it)).buffered(PROBES_AT_ONCE).collect().await
}

/// Gives a failed probe more time on an overloaded host, and does not blame a kubelet for an API
/// server that is itself too slow.
async fn run(client: &Client, probe: HealthProbe) -> HealthProbeResult {
    if let HealthProbe::KubeletDns { node, service, domain, api } = &probe {
        let result = kubelet_dns(client, node, *service, domain, *api).await;
        return result.unwrap_or_else(|| Inconclusive("its settings cannot be tested".to_owned()));
    }
    if let HealthProbe::ConnectOnce(address) = probe {
        return match timeout(TIMEOUT / 8, TcpStream::connect(address)).await {
            Ok(Ok(_)) => Passed,
            _ => Inconclusive("one attempt has failed".to_owned()),
        };
    }
    if let HealthProbe::Forward(_, target) = probe
        && !matches!(timeout(TIMEOUT / 8, TcpStream::connect(target)).await, Ok(Ok(_)))
    {
        return Inconclusive("the pod itself accepts no connection".to_owned());
    }
    if matches!(probe, HealthProbe::Upstream(_)) && !host_resolves_outside_names().await {
        return Inconclusive("the host resolves no outside names either".to_owned());
    }
    let mut result = run_attempts(client, &probe).await;
    if matches!(result, Failed(_)) && is_overloaded() {
        result = run_attempts(client, &probe).await;
    }
    if let (HealthProbe::Kubelet(node), Failed(_)) = (&probe, &result) {
        let path = format!("/api/v1/nodes/{}", escape(node));
        if !matches!(timeout(TIMEOUT / 2, client.text(&path)).await, Ok(Ok(_))) {
            return Inconclusive("the API server itself does not respond in time".to_owned());
        }
    }
    if let (HealthProbe::Pod(pod), Failed(_)) = (&probe, &result) {
        return policy_route(*pod).await.map_or(result, PolicyRoute);
    }
    result
}

/// Returns the kernel's route to `address`, if it does not come from the main table.
async fn policy_route(address: IpAddr) -> Option<String> {
    let mut command = tokio::process::Command::new("ip");
    command.args(["route", "get", &address.to_string()]).stdin(std::process::Stdio::null());
    let text = String::from_utf8(command.output().await.ok()?.stdout).ok()?;
    let route = text.lines().next()?.split(" src ").next()?;
    route.contains(" table ").then(|| route.trim().to_owned())
}

async fn host_resolves_outside_names() -> bool {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let server = |line: &str| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok();
    let Some(server) = text.lines().find_map(server) else { return false };
    if RESOLVER_SILENT_AT.lock().is_some_and(|it| it.elapsed() < RESOLVER_PAUSE) {
        return false;
    }
    let answer = timeout(RESOLVER_TIMEOUT, resolve_outside_name((server, 53).into())).await;
    *RESOLVER_SILENT_AT.lock() = answer.is_err().then(Instant::now);
    matches!(answer, Ok(Ok(Passed)))
}

async fn resolve_outside_name(server: SocketAddr) -> io::Result<HealthProbeResult> {
    Ok(match query(server, OUTSIDE_NAME, 1).await?.0 {
        // The name server of an isolated network answers that the name does not exist.
        0 | 3 => Passed,
        code => Failed(format!("it answers with the response code {code}")),
    })
}

async fn kubelet_dns(
    client: &Client,
    node: &str,
    service: IpAddr,
    domain: &str,
    api: IpAddr,
) -> Option<HealthProbeResult> {
    let path = format!("/api/v1/nodes/{}/proxy/configz", escape(node));
    let config: KubeletSettings = timeout(TIMEOUT, client.get(&path)).await.ok()?.ok()?;
    let server: IpAddr = config.kubeletconfig.cluster_dns.first()?.parse().ok()?;
    let own_domain = config.kubeletconfig.cluster_domain.as_str();
    if (server, own_domain) == (service, domain) {
        return Some(Passed);
    }
    // A cache on each node has such an address, which says nothing on another host.
    if matches!(server, IpAddr::V4(address) if address.is_link_local()) {
        return None;
    }
    let name = format!("kubernetes.default.svc.{own_domain}");
    let probe = HealthProbe::Resolve { server: (server, 53).into(), name, address: api };
    Some(match run_attempts(client, &probe).await {
        Passed => Passed,
        _ => Failed(format!(
            "its kubelet gives them the DNS server {server} and the domain {own_domain}, but the \
             cluster has {service} and {domain}"
        )),
    })
}

fn is_overloaded() -> bool {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = text.split('.').next().and_then(|whole| whole.parse::<usize>().ok());
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    load.is_some_and(|load| load > LOAD_PER_PROCESSOR_MAX * processors)
}

/// Starts further attempts while earlier ones still wait, so that neither a slow host nor a lost
/// packet counts as a fault.
async fn run_attempts(client: &Client, probe: &HealthProbe) -> HealthProbeResult {
    let count: u32 = match probe {
        HealthProbe::Sysctl(_) => 1,
        HealthProbe::Kubelet(_) | HealthProbe::Pod(_) | HealthProbe::Upstream(_) => 3,
        // A Service picks an endpoint at random, which may be on a node that has just died.
        _ => 12,
    };
    let deadline = Instant::now() + TIMEOUT;
    let delayed = |index: u32| async move {
        sleep(ATTEMPT_WINDOW / count * index).await;
        attempt(client, probe).await.unwrap_or_else(|error| Failed(error.kind().to_string()))
    };
    let mut attempts: FuturesUnordered<_> = (0..count).map(delayed).collect();
    let mut failure = Failed(format!("no response within {} s", TIMEOUT.as_secs()));
    while let Ok(Some(result)) = timeout_at(deadline, attempts.next()).await {
        if matches!(result, Passed | Inconclusive(_)) {
            return result;
        }
        failure = result;
    }
    if let HealthProbe::Pod(IpAddr::V4(pod)) = probe
        && std::fs::read_to_string("/proc/net/route").is_ok_and(|table| !has_route(&table, *pod))
    {
        return NoRoute;
    }
    failure
}

async fn attempt(client: &Client, probe: &HealthProbe) -> io::Result<HealthProbeResult> {
    Ok(match probe {
        HealthProbe::Kubelet(node) => {
            match client.text(&format!("/api/v1/nodes/{}/proxy/healthz", escape(node))).await {
                Ok(_) => Passed,
                Err(error) if error.is("NotFound") || error.is("Forbidden") => {
                    Inconclusive(error.message)
                }
                Err(error) => Failed(error.message.replace('\n', "; ")),
            }
        }
        HealthProbe::Sysctl(name) => {
            match std::fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))) {
                Ok(value) if value.trim() == "0" => Failed("it is 0".to_owned()),
                Ok(_) => Passed,
                Err(error) => Inconclusive(error.to_string()),
            }
        }
        HealthProbe::Connect(address) | HealthProbe::Forward(address, _) => {
            TcpStream::connect(address).await.map(|_| Passed)?
        }
        HealthProbe::ConnectFromPod(pod, target) => match pod_socket::open(*pod).await {
            Some(socket) => socket.connect(*target).await.map(|_| Passed)?,
            None => Inconclusive("the pod's network namespace cannot be entered".to_owned()),
        },
        HealthProbe::Pod(address) => match TcpStream::connect((*address, CLOSED_PORT)).await {
            Err(error) if error.kind() != ErrorKind::ConnectionRefused => return Err(error),
            _ => Passed,
        },
        HealthProbe::Resolve { server, name, address } => resolve(*server, name, *address).await?,
        HealthProbe::Upstream(server) => resolve_outside_name(*server).await?,
        _ => Inconclusive("the probe is not implemented".to_owned()),
    })
}

async fn resolve(server: SocketAddr, name: &str, address: IpAddr) -> io::Result<HealthProbeResult> {
    // A record of type A or AAAA ends with the length of the address, and the address.
    let (record_type, record_end) = match address {
        IpAddr::V4(address) => (1, [&[0, 4][..], &address.octets()].concat()),
        IpAddr::V6(address) => (28, [&[0, 16][..], &address.octets()].concat()),
    };
    let (_, records) = query(server, name, record_type).await?;
    let has_address = records.windows(record_end.len()).any(|bytes| bytes == record_end);
    Ok(if has_address { Passed } else { WrongAnswer })
}

/// Returns the response code and the encoded records.
async fn query(server: SocketAddr, name: &str, record_type: u8) -> io::Result<(u8, Vec<u8>)> {
    let mut query = QUERY_HEADER.to_vec();
    for label in name.split_terminator('.') {
        query.push(u8::try_from(label.len()).map_err(|_| ErrorKind::InvalidInput)?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, record_type, 0, 1]);
    let local: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response).await?;
    Ok((response[3] & 0xf, response.get(query.len()..length).unwrap_or_default().to_vec()))
}

/// Returns whether `table`, the text of `/proc/net/route`, has a route to `address` through an
/// interface, other than the default route.
fn has_route(table: &str, address: Ipv4Addr) -> bool {
    let address = u32::from_ne_bytes(address.octets());
    table.lines().filter(|line| !line.starts_with('*')).any(|line| {
        let column = |index| u32::from_str_radix(line.split_whitespace().nth(index)?, 16).ok();
        column(1)
            .zip(column(7))
            .is_some_and(|(network, mask)| mask != 0 && address & mask == network)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_does_not_lead_to_pods() {
        let table = "eth0 00000000 0100000A 0003 0 0 0 00000000\n\
                     eth0 00012A0A 0200000A 0003 0 0 0 00FFFFFF";
        assert!(has_route(table, [10, 42, 1, 7].into()));
        assert!(!has_route(table, [10, 42, 2, 7].into()));
    }

    #[tokio::test]
    async fn a_dns_answer_must_have_the_address_of_the_service() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((length, peer)) = socket.recv_from(&mut query).await {
                let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 10, 43, 0, 1];
                socket.send_to(&[&query[..length], &record].concat(), peer).await.unwrap();
            }
        });
        for (last, expected) in [(1, Passed), (2, WrongAnswer)] {
            assert_eq!(resolve(server, "a.b", [10, 43, 0, last].into()).await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn an_unknown_outside_name_is_an_answer_and_a_server_failure_is_not() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for (code, passes) in [(0, true), (3, true), (2, false), (5, false)] {
            let answer = async {
                let (_, peer) = socket.recv_from(&mut [0; 512]).await.unwrap();
                socket.send_to(&[0, 1, 0x81, 0x80 | code], peer).await.unwrap();
            };
            let (result, ()) =
                tokio::join!(resolve_outside_name(socket.local_addr().unwrap()), answer);
            assert_eq!(result.unwrap() == Passed, passes, "{code}");
        }
    }
}
