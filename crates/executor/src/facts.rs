//! Gathers host facts from the kernel and a few files.
//!
//! A lab host is a host that `k3sup-rs lab` simulates on the local machine. `lab_root` is the
//! directory that serves as its root, and is `None` on a real host.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::installed_node::InstalledNode;
use k3sup_rs_protocol::k3s::installed::Files as _;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role, address_fact};
use k3sup_rs_protocol::{Cgroups, Facts};

use crate::installed_k3s::HostFiles;
use crate::serve::Host;
use crate::{files, users};

/// Gathers all [`Facts`].
pub(crate) async fn read(host: &Host) -> HostResult<Facts> {
    let lab_root = host.lab_root.clone();
    let (manager, sha256) = (host.manager.name().to_owned(), host.sha256.clone());
    super::serve::blocking(move || gather(lab_root.as_deref(), manager, sha256)).await
}

fn gather(
    lab_root: Option<&Path>,
    service_manager: String,
    sha256: Option<String>,
) -> HostResult<Facts> {
    let kernel = rustix::system::uname();
    let release = os_release();
    let field = |name: &str| release.get(name).cloned().unwrap_or_default();
    let executor = fs::read_link("/proc/self/exe").unwrap_or_default();
    let executor_sha256 = match sha256 {
        Some(hash) => hash,
        None => files::hash_file(Path::new("/proc/self/exe"))?,
    };
    let lab = lab_root.map(LabIdentity::from_root);
    let (addresses, default_address) = match &lab {
        Some(lab) => (lab.address.clone().into_iter().collect(), lab.address.clone()),
        None => (addresses(), default_address()),
    };
    let user = rustix::process::geteuid();
    let hostname = match &lab {
        Some(lab) => lab.name.clone(),
        None => kernel.nodename().to_string_lossy().into_owned(),
    };
    // A lab host runs no containers, so the real machine's cgroups do not apply to it.
    let read_under_root =
        |path| fs::read_to_string(lab_root.unwrap_or(Path::new("/")).join(path)).ok();
    let mut machine = super::machine::machine(&release);
    machine.files.extend(installed_address(lab_root));
    Ok(Facts {
        k3s: crate::installed_k3s::installed(lab_root, &hostname),
        hostname,
        machine_id: match &lab {
            Some(lab) => lab.machine_id.clone(),
            None => read_trimmed("/etc/machine-id"),
        },
        os_id: field("ID"),
        os_like: field("ID_LIKE"),
        os_version: field("VERSION_ID"),
        os_name: field("PRETTY_NAME"),
        kernel: kernel.release().to_string_lossy().into_owned(),
        architecture: kernel.machine().to_string_lossy().into_owned(),
        cpus: cpus(),
        memory_bytes: memory_bytes(),
        service_manager,
        selinux: selinux(fs::read_to_string("/sys/fs/selinux/enforce").ok().as_deref()).to_owned(),
        model: read_trimmed("/proc/device-tree/model").trim_end_matches('\0').to_owned(),
        cgroups: cgroups(
            read_under_root("sys/fs/cgroup/cgroup.controllers").as_deref(),
            read_under_root("proc/cgroups").as_deref(),
        ),
        lab_root: lab_root.map(|root| root.to_string_lossy().into_owned()),
        addresses,
        default_address,
        default_interface: match &lab {
            Some(_) => None,
            None => default_interface(&fs::read_to_string("/proc/net/route").unwrap_or_default()),
        },
        clock_unix_ms: files::unix_ms(),
        user: users::user_name(user.as_raw()),
        is_root: user.is_root(),
        executor_path: executor.to_string_lossy().into_owned(),
        executor_sha256,
        machine,
    })
}

/// Returns the fact about the address with which the built-in node is installed.
fn installed_address(lab_root: Option<&Path>) -> Option<(String, String)> {
    let layout = Layout::new(Distribution::Embedded, Role::Server, lab_root.and_then(Path::to_str));
    let node = InstalledNode::parse(&layout.config_file, &HostFiles.text(&layout.config_file)?);
    Some((address_fact(&layout), node.address?.to_string()))
}

/// The identity of a lab host. Lab hosts share a kernel, so the kernel's names cannot distinguish
/// them.
struct LabIdentity {
    name: String,
    address: Option<String>,
    machine_id: String,
}

/// The fields of a lab host's `lab.json` that are reported as facts.
#[derive(serde::Deserialize)]
struct LabDefinition {
    name: String,
    address: std::net::IpAddr,
}

impl LabIdentity {
    fn from_root(root: &Path) -> Self {
        let bytes = fs::read(root.join("lab.json")).unwrap_or_default();
        let host: Option<LabDefinition> = serde_json::from_slice(&bytes).ok();
        let directory = root.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self {
            name: host.as_ref().map_or(directory, |host| host.name.clone()),
            address: host.map(|host| host.address.to_string()),
            machine_id: machine_id(root),
        }
    }
}

/// Derives a stable, unique ID in the format of `/etc/machine-id` from the lab host's root
/// directory.
fn machine_id(root: &Path) -> String {
    use std::os::unix::ffi::OsStrExt as _;

    use sha2::Digest as _;
    let mut id = hex::encode(sha2::Sha256::digest(root.as_os_str().as_bytes()));
    id.truncate(32);
    id
}

/// Reads a one-line file. Returns an empty string if the file is unreadable.
fn read_trimmed(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Parses the assignments in `/etc/os-release` (os-release(5)), with shell-like quoting and no
/// expansion.
fn os_release() -> HashMap<String, String> {
    let text = ["/etc/os-release", "/usr/lib/os-release"]
        .iter()
        .find_map(|path| fs::read_to_string(path).ok())
        .unwrap_or_default();
    text.lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| {
            let words = shell_words::split(value).unwrap_or_default();
            (name.trim().to_owned(), words.join(" "))
        })
        .collect()
}

/// Returns the SELinux mode from the content of `/sys/fs/selinux/enforce`, which exists only if
/// SELinux is enabled.
fn selinux(enforce: Option<&str>) -> &'static str {
    match enforce.map(str::trim) {
        Some("1") => "enforcing",
        Some(_) => "permissive",
        None => "",
    }
}

/// Detects cgroup support from the root `cgroup.controllers`, which only the unified hierarchy has,
/// or else from the `enabled` column of `/proc/cgroups` (cgroups(7)). The version is unknown while no
/// hierarchy is mounted, as on Alpine before the node's service has started `cgroups`.
fn cgroups(controllers: Option<&str>, table: Option<&str>) -> Option<Cgroups> {
    if let Some(controllers) = controllers {
        let memory = controllers.split_whitespace().any(|name| name == "memory");
        return Some(Cgroups { version: 2, memory });
    }
    let is_memory_enabled = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields.as_slice(), ["memory", _, _, "1"])
    };
    let is_mounted = |line: &str| line.split_whitespace().nth(1).is_some_and(|it| it != "0");
    let table = table.filter(|it| it.lines().filter(|line| !line.starts_with('#')).any(is_mounted));
    table.map(|table| Cgroups { version: 1, memory: table.lines().any(is_memory_enabled) })
}

/// Counts the online CPUs, which `/proc/stat` lists as `cpu0`, `cpu1` and so on.
fn cpus() -> u32 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let count = stat
        .lines()
        .filter_map(|line| line.strip_prefix("cpu"))
        .filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        .count();
    u32::try_from(count).unwrap_or(0)
}

/// Returns `MemTotal` from `/proc/meminfo`, converted from KiB to bytes.
fn memory_bytes() -> u64 {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

/// Returns the addresses of all interfaces, IPv4 first, excluding loopback and link-local
/// addresses.
fn addresses() -> Vec<String> {
    let ipv4 = local_v4(&fs::read_to_string("/proc/net/fib_trie").unwrap_or_default());
    let ipv6 = local_v6(&fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    let ipv4 = ipv4.iter().map(ToString::to_string);
    ipv4.chain(ipv6.iter().map(ToString::to_string)).collect()
}

/// Returns the addresses that the kernel's routing trie marks `host LOCAL`. Each address is on the
/// line before its marker.
fn local_v4(trie: &str) -> BTreeSet<Ipv4Addr> {
    let mut local_addresses = BTreeSet::new();
    let mut last = None;
    for line in trie.lines() {
        let line = line.trim();
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse::<Ipv4Addr>().ok();
        } else if line.contains("/32 host LOCAL") {
            local_addresses.extend(last.filter(|address| !address.is_loopback()));
        }
    }
    local_addresses
}

/// Parses `/proc/net/if_inet6`, whose first field is the address as 32 hex digits.
fn local_v6(table: &str) -> BTreeSet<Ipv6Addr> {
    table
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .filter_map(|digits| u128::from_str_radix(digits, 16).ok())
        .map(Ipv6Addr::from)
        .filter(|address| !address.is_loopback() && !address.is_unicast_link_local())
        .collect()
}

/// Returns the source address for outbound packets. Connecting a UDP socket sends nothing, and both
/// targets are documentation addresses (RFC 5737, RFC 3849).
fn default_address() -> Option<String> {
    let source_address = |local: &str, target: &str| {
        let socket = UdpSocket::bind((local, 0)).ok()?;
        socket.connect((target, 9)).ok()?;
        let address: IpAddr = socket.local_addr().ok()?.ip();
        (!address.is_loopback() && !address.is_unspecified()).then(|| address.to_string())
    };
    source_address("0.0.0.0", "192.0.2.1").or_else(|| source_address("::", "2001:db8::1"))
}

/// Returns the interface of the default route with the lowest metric. The columns of
/// `/proc/net/route` are interface, destination, gateway, flags, use counts, metric, mask and
/// others (`proc_pid_net(5)`).
fn default_interface(table: &str) -> Option<String> {
    let route = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [name, "00000000", _, _, _, _, metric, "00000000", ..] = fields.as_slice() else {
            return None;
        };
        Some((metric.parse::<u32>().ok()?, (*name).to_owned()))
    };
    table.lines().filter_map(route).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::ServiceManager;

    #[tokio::test]
    async fn facts_describe_the_local_machine() {
        let host = Host { lab_root: None, manager: ServiceManager::None, ..Host::detect(None) };
        let facts = read(&host).await.unwrap();
        assert_eq!(facts.architecture, std::env::consts::ARCH);
        assert!(facts.cpus > 0 && facts.memory_bytes > 0 && facts.clock_unix_ms > 0);
        assert!(!facts.hostname.is_empty() && !facts.kernel.is_empty());
        assert_eq!(facts.executor_sha256.len(), 64);
        assert_eq!(facts.service_manager, "none");
    }

    #[tokio::test]
    async fn lab_hosts_have_distinct_identities() {
        let host = |root: &str| Host {
            lab_root: Some(root.into()),
            manager: ServiceManager::None,
            ..Host::detect(None)
        };
        let one = read(&host("/lab/one")).await.unwrap();
        let two = read(&host("/lab/two")).await.unwrap();
        assert_ne!(one.machine_id, two.machine_id);
        assert_eq!((one.hostname.as_str(), two.hostname.as_str()), ("one", "two"));
        assert_eq!(one.machine_id.len(), 32);
    }

    #[test]
    fn the_default_routes_interface_is_that_with_the_lowest_metric() {
        let head = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n";
        let table = format!(
            "{head}wlan0\t00000000\t0100A8C0\t0003\t0\t0\t600\t00000000\t0\t0\t0\n\
             eth0\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
             eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n"
        );
        assert_eq!(default_interface(&table).as_deref(), Some("eth0"));
        assert_eq!(default_interface(head), None);
    }

    #[test]
    fn cgroups_and_selinux_are_parsed_from_kernel_files() {
        let table =
            "#subsys_name\thierarchy\tnum_cgroups\tenabled\ncpu\t2\t9\t1\nmemory\t0\t95\t0\n";
        let on = table.replace("95\t0", "95\t1");
        for (controllers, table, expected) in [
            (Some("cpuset cpu io memory pids\n"), None, Some((2, true))),
            (Some("cpuset cpu io pids\n"), Some(on.as_str()), Some((2, false))),
            (None, Some(table), Some((1, false))),
            (None, Some(on.as_str()), Some((1, true))),
            (None, Some("#subsys_name\thierarchy\ncpu\t0\t1\t1\n"), None),
            (None, None, None),
        ] {
            let expected = expected.map(|(version, memory)| Cgroups { version, memory });
            assert_eq!(cgroups(controllers, table), expected, "{controllers:?}");
        }
        let modes = [Some("1"), Some("0"), None].map(selinux);
        assert_eq!(modes, ["enforcing", "permissive", ""]);
    }

    #[test]
    fn addresses_come_from_the_kernels_tables() {
        let trie = "Local:\n  |-- 10.0.0.0\n     /24 link UNICAST\n  |-- 10.0.0.7\n     /32 host LOCAL\n  |-- 127.0.0.1\n     /32 host LOCAL\n";
        assert_eq!(local_v4(trie), BTreeSet::from([Ipv4Addr::new(10, 0, 0, 7)]));
        let table = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     20010db8000000000000000000000001 02 40 00 80     eth0\n\
                     fe800000000000000000000000000001 02 40 20 80     eth0\n";
        assert_eq!(local_v6(table), BTreeSet::from(["2001:db8::1".parse().unwrap()]));
    }
}
