//! Gathers the facts that only playbooks need, from the kernel's tables and a few files.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use if_addrs::IfAddr;
use k3sup_rs_core::fs::mounts::{self, Mounts};
use k3sup_rs_protocol::{MachineFacts, Mount, Nic, NicAddress};

use crate::{commands, users};

/// Gathers all [`MachineFacts`]. `release` holds the assignments in `/etc/os-release`.
pub(super) fn machine(release: &HashMap<String, String>) -> MachineFacts {
    let uid = rustix::process::geteuid().as_raw();
    let account = account(uid);
    let field = |index: usize| account.get(index).cloned().unwrap_or_default();
    let memory = memory();
    let meminfo_value = |name: &str| memory.get(name).copied().unwrap_or_default();
    let (processors, sockets_cores) = processors(&read_or_empty("/proc/cpuinfo"));
    let text = |path: &str| read_or_empty(path).trim().to_owned();
    MachineFacts {
        env: std::env::vars_os()
            .map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()))
            .collect(),
        release: if release.get("ID").is_some_and(|id| id == "debian") {
            Some(text("/etc/debian_version"))
                .filter(|text| text.starts_with(|c: char| c.is_ascii_digit()))
        } else {
            None
        }
        .unwrap_or_default(),
        codename: release.get("VERSION_CODENAME").cloned().unwrap_or_default(),
        package_manager: package_manager().to_owned(),
        fqdn: fqdn(&text("/proc/sys/kernel/hostname"), &read_or_empty("/etc/hosts")),
        nics: nics(),
        gateway: gateway(&read_or_empty("/proc/net/route")),
        mounts: mounts(),
        memory_free_bytes: meminfo_value("MemFree"),
        swap_bytes: (meminfo_value("SwapTotal"), meminfo_value("SwapFree")),
        processors,
        sockets_cores,
        kernel_version: text("/proc/sys/kernel/version"),
        zone: time_zone(),
        uptime_s: text("/proc/uptime")
            .split('.')
            .next()
            .and_then(|s| s.parse().ok())
            .unwrap_or_default(),
        uid,
        gid: rustix::process::getegid().as_raw(),
        gecos: field(4),
        home: field(5),
        shell: field(6),
        apparmor: Path::new("/sys/kernel/security/apparmor").exists(),
        files: files(),
        is_chroot: is_chroot(),
        virtualization: virtualization(),
        python: python(),
        cmdline: read_or_empty("/proc/cmdline").split_whitespace().map(str::to_owned).collect(),
        dns: dns(&read_or_empty("/etc/resolv.conf")),
        local: local_facts(Path::new("/etc/ansible/facts.d")),
    }
}

/// Returns the readable files for [`MachineFacts::files`].
fn files() -> std::collections::BTreeMap<String, String> {
    const PATTERNS: [&str; 16] = [
        "/etc/lsb-release",
        "/etc/resolv.conf",
        "/etc/ssh/ssh_host_*_key.pub",
        "/proc/loadavg",
        "/proc/meminfo",
        "/proc/net/if_inet6",
        "/proc/sys/crypto/fips_enabled",
        "/sys/block/*/size",
        "/sys/block/*/removable",
        "/sys/block/*/queue/rotational",
        "/sys/block/*/queue/logical_block_size",
        "/sys/block/*/device/model",
        "/sys/block/*/device/vendor",
        "/sys/block/*/*[0-9]/size",
        "/sys/block/*/*[0-9]/start",
        "/sys/class/dmi/id/*_*",
    ];
    let paths =
        PATTERNS.into_iter().filter_map(|pattern| glob::glob(pattern).ok()).flatten().flatten();
    let entry = |path: std::path::PathBuf| {
        Some((path.to_str()?.to_owned(), fs::read_to_string(&path).ok()?.trim().to_owned()))
    };
    paths.filter_map(entry).collect()
}

fn is_chroot() -> bool {
    let inode = |path: &str| rustix::fs::stat(path).ok().map(|stat| (stat.st_dev, stat.st_ino));
    inode("/proc/1/root/.").is_some_and(|init_root| Some(init_root) != inode("/"))
}

/// Reads a file as text. Returns an empty string if the file is unreadable.
fn read_or_empty(path: &str) -> String {
    fs::read(path).map_or_default(String::from_utf8_lossy_owned)
}

/// Returns the fields of the user's line in `/etc/passwd`.
fn account(uid: u32) -> Vec<String> {
    let name = users::user_name(uid);
    let text = read_or_empty("/etc/passwd");
    let line = text.lines().find(|line| line.split(':').next() == Some(&name));
    line.unwrap_or_default().split(':').map(str::to_owned).collect()
}

/// Returns the values in `/proc/meminfo`, converted from KiB to bytes.
fn memory() -> BTreeMap<String, u64> {
    let text = read_or_empty("/proc/meminfo");
    let pair = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
        Some((name.to_owned(), kib.saturating_mul(1024)))
    };
    text.lines().filter_map(pair).collect()
}

/// Returns the vendor and model of each CPU, the number of sockets and the number of cores per
/// socket.
fn processors(text: &str) -> (Vec<(String, String)>, (u32, u32)) {
    let mut cpus: Vec<(String, String)> = Vec::new();
    let mut sockets = BTreeSet::new();
    let mut cores = 0;
    for line in text.lines() {
        let Some((name, value)) = line.split_once(':') else { continue };
        let value = value.trim();
        match name.trim() {
            "processor" => cpus.push(Default::default()),
            "vendor_id" => cpus.last_mut().into_iter().for_each(|cpu| value.clone_into(&mut cpu.0)),
            "model name" => {
                cpus.last_mut().into_iter().for_each(|cpu| value.clone_into(&mut cpu.1));
            }
            "physical id" => drop(sockets.insert(value.to_owned())),
            "cpu cores" => cores = value.parse().unwrap_or_default(),
            _ => {}
        }
    }
    let sockets = u32::try_from(sockets.len()).unwrap_or_default();
    (cpus, (sockets, cores))
}

/// Returns Ansible's name for the host's package manager.
fn package_manager() -> &'static str {
    let managers = [
        ("apt-get", "apt"),
        ("dnf5", "dnf5"),
        ("dnf", "dnf"),
        ("yum", "yum"),
        ("zypper", "zypper"),
        ("pacman", "pacman"),
        ("apk", "apk"),
    ];
    managers
        .iter()
        .find(|(program, _)| commands::is_on_path(program))
        .map_or("unknown", |(_, name)| name)
}

/// Returns the fully qualified form of `name` according to `/etc/hosts`.
fn fqdn(name: &str, hosts: &str) -> String {
    let qualified_name = hosts.lines().find_map(|line| {
        let mut names = line.split('#').next()?.split_whitespace().skip(1);
        let first = names.next()?;
        let matches_name = first == name || names.any(|other| other == name);
        (matches_name && first.contains('.') && !first.starts_with("localhost")).then_some(first)
    });
    qualified_name.filter(|_| !name.contains('.')).unwrap_or(name).to_owned()
}

/// Returns the network interfaces with their addresses.
fn nics() -> Vec<Nic> {
    let mut nics: Vec<Nic> = Vec::new();
    for entry in fs::read_dir("/sys/class/net").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let attribute = |file: &str| {
            read_or_empty(&entry.path().join(file).to_string_lossy()).trim().to_owned()
        };
        let loopback = attribute("type") == "772";
        nics.push(Nic {
            // Check `IFF_UP` (netdevice(7)), because an interface's link state may be unknown.
            active: u32::from_str_radix(attribute("flags").trim_start_matches("0x"), 16)
                .is_ok_and(|flags| flags & 1 == 1)
                && attribute("operstate") != "down",
            mac: if loopback { String::new() } else { attribute("address") },
            mtu: attribute("mtu").parse().unwrap_or_default(),
            kind: match () {
                () if loopback => "loopback",
                () if entry.path().join("bridge").exists() => "bridge",
                () if entry.path().join("bonding").exists() => "bonding",
                () => "ether",
            }
            .to_owned(),
            name,
            addresses: Vec::new(),
        });
    }
    nics.sort_by(|one, other| one.name.cmp(&other.name));
    for interface in if_addrs::get_if_addrs().unwrap_or_default() {
        let Some(nic) = nics.iter_mut().find(|nic| nic.name == interface.name) else { continue };
        nic.addresses.push(match interface.addr {
            IfAddr::V4(one) => NicAddress {
                address: one.ip.into(),
                prefix: one.prefixlen,
                broadcast: one.broadcast.map(Into::into),
            },
            IfAddr::V6(one) => {
                NicAddress { address: one.ip.into(), prefix: one.prefixlen, broadcast: None }
            }
        });
    }
    nics
}

/// Returns the gateway of the default route, which the table lists in hex in native byte order
/// (`proc_pid_net(5)`).
fn gateway(table: &str) -> Option<String> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "00000000", gateway, ..] = fields.as_slice() else { return None };
        let bits = u32::from_str_radix(gateway, 16).ok().filter(|bits| *bits != 0)?;
        Some(std::net::Ipv4Addr::from(bits.to_ne_bytes()).to_string())
    })
}

/// Returns the disks and network file systems. Only `ansible_mounts` has them, which Ansible leaves empty without a table.
fn mounts() -> Vec<Mount> {
    Mounts::of_this_host()
        .known()
        .map_or_default(|mounts| mounts.all().iter().filter_map(measure_mount).collect())
}

fn measure_mount(mount: &mounts::Mount) -> Option<Mount> {
    let mounts::Mount { source: device, point, kind, options } = mount;
    if !device.starts_with('/') && !device.contains(":/") {
        return None;
    }
    let stats = rustix::fs::statvfs(point).ok()?;
    Some(Mount {
        path: point.display().to_string(),
        device: device.clone(),
        kind: kind.clone(),
        options: options.clone(),
        size_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        block: stats.f_bsize,
        inodes: (stats.f_files, stats.f_favail),
    })
}

/// Returns the time zone's abbreviation and its UTC offset in seconds.
fn time_zone() -> (String, i32) {
    let offset = chrono::Local::now().offset().local_minus_utc();
    let rules = fs::read("/etc/localtime").unwrap_or_default();
    let rules =
        String::from_utf8_lossy(&rules).trim_end().lines().last().unwrap_or_default().to_owned();
    (abbreviation(&rules, offset), offset)
}

/// Returns the zone abbreviation for the UTC `offset`, using the rule at the end of a zone file
/// (tzfile(5)), such as `CET-1CEST,M3.5.0,M10.5.0/3`.
fn abbreviation(rule: &str, offset: i32) -> String {
    let (standard, rest) = split_zone_name(rule);
    let is_offset = |c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | ':');
    let (offset_text, rest) = rest.split_at(rest.find(|c| !is_offset(c)).unwrap_or(rest.len()));
    let parts = offset_text.trim_start_matches(['+', '-']).split(':').zip([3600, 60, 1]);
    let seconds: i32 =
        parts.map(|(part, unit)| part.parse::<u8>().map_or(0, i32::from) * unit).sum();
    // In these rules, offsets west of Greenwich are positive.
    let standard_offset = if offset_text.starts_with('-') { seconds } else { -seconds };
    match (standard, split_zone_name(rest).0) {
        ("", _) if offset == 0 => "UTC",
        (_, summer) if offset != standard_offset && !summer.is_empty() => summer,
        _ => standard,
    }
    .to_owned()
}

/// Splits off the abbreviation at the start of `rule`: letters, or any text in angle brackets.
fn split_zone_name(rule: &str) -> (&str, &str) {
    let quoted = rule.strip_prefix('<').and_then(|rest| rest.split_once('>'));
    let end = rule.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rule.len());
    quoted.unwrap_or(rule.split_at(end))
}

/// Returns the virtualization or container type, as far as it can be detected from files.
fn virtualization() -> String {
    let container = read_or_empty("/run/systemd/container").trim().to_owned();
    match container.as_str() {
        "" => {}
        "docker" | "podman" | "lxc" => return container,
        // Ansible has no name for the others.
        _ => return "container".to_owned(),
    }
    if Path::new("/.dockerenv").exists() {
        return "docker".to_owned();
    }
    let vendor = read_or_empty("/sys/class/dmi/id/sys_vendor");
    let product = read_or_empty("/sys/class/dmi/id/product_name");
    let hypervisors = [
        ("QEMU", "kvm"),
        ("KVM", "kvm"),
        ("Amazon EC2", "kvm"),
        ("Google", "kvm"),
        ("OpenStack", "openstack"),
        ("VMware", "VMware"),
        ("VirtualBox", "virtualbox"),
        ("Virtual Machine", "VirtualPC"),
        ("Xen", "xen"),
    ];
    let dmi_contains = |word: &str| vendor.contains(word) || product.contains(word);
    hypervisors.iter().find(|(word, _)| dmi_contains(word)).map_or("", |(_, name)| name).to_owned()
}

/// Returns the path of the host's Python and its version.
fn python() -> Option<(String, String)> {
    let candidates = ["/usr/bin/python3", "/usr/local/bin/python3", "/usr/libexec/platform-python"];
    candidates.iter().find_map(|candidate| {
        // Python prints this before it loads any module.
        let output = Command::new(candidate).arg("--version").output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let mut words =
            text.strip_prefix("Python ")?.split(|c: char| c != '.' && !c.is_ascii_digit());
        Some(((*candidate).to_owned(), words.next()?.to_owned()))
    })
}

fn dns(text: &str) -> (Vec<String>, Vec<String>) {
    let (mut servers, mut search) = (Vec::new(), Vec::new());
    for line in text.lines() {
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => servers.extend(words.next()),
            Some("search") => search = words.collect(),
            _ => {}
        }
    }
    (servers, search)
}

/// Returns the local facts that the administrator defines. Plain files are read, and executable
/// files are run.
fn local_facts(directory: &Path) -> Vec<(String, String)> {
    let mut facts = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_none_or(|extension| extension != "fact") {
            continue;
        }
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let is_executable =
            entry.metadata().is_ok_and(|facts| facts.permissions().mode() & 0o100 != 0);
        let text = if is_executable {
            let output = Command::new(&path).output().map_or_default(|output| output.stdout);
            String::from_utf8_lossy(&output).into_owned()
        } else {
            read_or_empty(&path.to_string_lossy())
        };
        facts.push((name, text));
    }
    facts.sort();
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zones_name_follows_from_its_rule() {
        let berlin = "CET-1CEST,M3.5.0,M10.5.0/3";
        for (rule, offset, name) in [
            (berlin, 3600, "CET"),
            (berlin, 7200, "CEST"),
            ("UTC0", 0, "UTC"),
            ("EST5EDT,M3.2.0,M11.1.0", -18_000, "EST"),
            ("IST-5:30", 19_800, "IST"),
            ("NST3:30NDT,M3.2.0,M11.1.0", -12_600, "NST"),
            ("NST3:30NDT,M3.2.0,M11.1.0", -9_000, "NDT"),
            ("<+0545>-5:45", 20_700, "+0545"),
            ("", 0, "UTC"),
        ] {
            assert_eq!(abbreviation(rule, offset), name, "{rule} {offset}");
        }
    }

    #[test]
    fn names_gateways_and_processors_are_found_in_their_tables() {
        let hosts = "127.0.0.1 localhost\n10.0.0.1 web1.lan web1 # us\n";
        assert_eq!(fqdn("web1", hosts), "web1.lan");
        assert_eq!(fqdn("web2", hosts), "web2");
        let routes = "Iface\tDestination\tGateway\neth0\t00000000\t0100000A\t0003\n";
        assert_eq!(gateway(routes).as_deref(), Some("10.0.0.1"));
        let cpu = "processor : 0\nvendor_id : A\nmodel name : M\nphysical id : 0\ncpu cores : 2\n\
                   processor : 1\nmodel name : M\nphysical id : 0\n";
        let (processors, sockets_cores) = processors(cpu);
        assert_eq!((processors.len(), sockets_cores), (2, (1, 2)));
        let (servers, search) = dns("nameserver 10.0.0.53\nsearch lan home\n");
        assert_eq!((servers.len(), search.len()), (1, 2));
    }

    #[test]
    fn this_machine_has_a_loopback_interface() {
        let found = machine(&HashMap::new());
        let lo = found.nics.iter().find(|nic| nic.name == "lo").unwrap();
        assert!(lo.addresses.iter().any(|one| one.address.is_loopback() && one.prefix == 8));
        assert!(!found.home.is_empty());
    }
}
