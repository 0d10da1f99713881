//! Converts host facts to variables with Ansible's names.
//!
//! Four variables are specific to this program. `executor_cache` and `executor_sha256` are the
//! directory and hash of the executor, the copy of this program that runs tasks on the host.
//! `is_root` tells whether the effective user is root. `lab_root` is the directory that contains
//! all files of a lab host (a host simulated on the control node), and is null on real hosts.

mod files;
pub(super) mod subsets;

use std::net::{IpAddr, Ipv4Addr};

use chrono::{DateTime, FixedOffset, Utc};
use k3sup_rs_protocol::{Facts, MachineFacts, Nic, NicAddress};
use k3sup_rs_template::ini::{self, Content};
use serde_json::{Map, Value as Json, json};

/// Converts `facts` to variables. Data from a host is untrusted: strings are sanitized and invalid
/// addresses are dropped.
pub fn facts(facts: &Facts) -> Map<String, Json> {
    let machine = &facts.machine;
    let mut map = files::facts(facts);
    for part in
        [system_facts(facts), hardware_facts(facts), user_facts(facts), network_facts(facts)]
    {
        if let Json::Object(part) = part {
            map.extend(part);
        }
    }
    if let Some((program, version)) = &machine.python {
        let parts: Vec<u32> = version.split('.').filter_map(|part| part.parse().ok()).collect();
        let part = |index: usize| parts.get(index).copied().unwrap_or_default();
        let version = json!({ "major": part(0), "minor": part(1), "micro": part(2) });
        let python = json!({
            "executable": plain_text(program),
            "version": version,
            "version_info": [part(0), part(1), part(2), "final", 0],
            "type": "cpython",
        });
        map.insert("ansible_python".to_owned(), python);
        map.insert(
            "ansible_python_version".to_owned(),
            sanitize_word(&join_version(&parts)).into(),
        );
    }
    for nic in &machine.nics {
        // Variable names may contain only letters, digits and `_`.
        let name = sanitize_word(&nic.name).replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        map.insert(format!("ansible_{name}"), interface(nic));
    }
    map
}

fn system_facts(facts: &Facts) -> Json {
    let machine = &facts.machine;
    let name = file_name_word(&facts.hostname);
    let version = if machine.release.is_empty() { &facts.os_version } else { &machine.release };
    let fqdn = if machine.fqdn.is_empty() { name.clone() } else { file_name_word(&machine.fqdn) };
    let (release_file, variety) = distribution_file(facts);
    json!({
        "ansible_hostname": name.split('.').next(),
        "ansible_nodename": name,
        "ansible_fqdn": fqdn,
        "ansible_domain": file_name_word(fqdn.split_once('.').map_or("", |(_, domain)| domain)),
        "ansible_machine_id": file_name_word(&facts.machine_id),
        "ansible_architecture": file_name_word(&facts.architecture),
        "ansible_machine": file_name_word(&facts.architecture),
        "ansible_userspace_architecture": file_name_word(&facts.architecture),
        "ansible_system": "Linux",
        "ansible_kernel": file_name_word(&facts.kernel),
        "ansible_kernel_version": plain_text(&machine.kernel_version),
        "ansible_distribution": distribution(&facts.os_id),
        "ansible_distribution_version": file_name_word(version),
        "ansible_distribution_major_version": file_name_word(major_version(&facts.os_version)),
        "ansible_distribution_release": file_name_word(&machine.codename),
        "ansible_distribution_minor_version": file_name_word(version.split('.').nth(1).unwrap_or("0")),
        "ansible_distribution_file_path": release_file,
        "ansible_distribution_file_variety": variety,
        "ansible_distribution_file_parsed": true,
        "ansible_userspace_bits": if facts.architecture.contains("64") { "64" } else { "32" },
        "ansible_is_chroot": machine.is_chroot,
        "ansible_os_family": os_family(facts),
        "ansible_os_name": plain_text(&facts.os_name),
        "ansible_pkg_mgr": file_name_word(&machine.package_manager),
        "ansible_service_mgr": file_name_word(&facts.service_manager),
        "ansible_local": local_facts(&machine.local),
        "executor_cache": executor_cache(facts),
        "executor_sha256": file_name_word(&facts.executor_sha256),
        "is_root": facts.is_root,
        "lab_root": facts.lab_root,
    })
}

fn hardware_facts(facts: &Facts) -> Json {
    let machine = &facts.machine;
    json!({
        "ansible_processor": processors(machine),
        "ansible_processor_vcpus": facts.cpus,
        "ansible_processor_nproc": facts.cpus,
        "ansible_processor_count": machine.sockets_cores.0.max(1),
        "ansible_processor_cores": machine.sockets_cores.1.max(1),
        "ansible_memtotal_mb": megabytes(facts.memory_bytes),
        "ansible_memfree_mb": megabytes(machine.memory_free_bytes),
        "ansible_swaptotal_mb": megabytes(machine.swap_bytes.0),
        "ansible_swapfree_mb": megabytes(machine.swap_bytes.1),
        "ansible_mounts": machine.mounts.iter().map(mount).collect::<Vec<_>>(),
        "ansible_selinux": selinux(facts),
        "ansible_apparmor": { "status": if machine.apparmor { "enabled" } else { "disabled" } },
        "ansible_virtualization_tech_guest": sanitize_word(&machine.virtualization).split_whitespace().collect::<Vec<_>>(),
        "ansible_processor_threads_per_core": (facts.cpus / machine.sockets_cores.0.max(1) / machine.sockets_cores.1.max(1)).max(1),
        "ansible_proc_cmdline": cmdline(machine),
        "ansible_virtualization_type": sanitize_word(&machine.virtualization),
        "ansible_virtualization_role": if machine.virtualization.is_empty() { "host" } else { "guest" },
        "ansible_cmdline": cmdline(machine),
    })
}

fn user_facts(facts: &Facts) -> Json {
    let machine = &facts.machine;
    json!({
        "ansible_user_id": sanitize_word(&facts.user),
        "ansible_user_uid": machine.uid,
        "ansible_user_gid": machine.gid,
        "ansible_real_user_id": machine.uid,
        "ansible_effective_user_id": machine.uid,
        "ansible_real_group_id": machine.gid,
        "ansible_effective_group_id": machine.gid,
        "ansible_user_dir": plain_text(&machine.home),
        "ansible_user_shell": plain_text(&machine.shell),
        "ansible_user_gecos": plain_text(&machine.gecos),
        "ansible_env": environment(machine),
        "ansible_date_time": date_time(facts),
        "ansible_uptime_seconds": machine.uptime_s,
    })
}

fn network_facts(facts: &Facts) -> Json {
    let machine = &facts.machine;
    let addresses: Vec<&str> =
        facts.addresses.iter().map(String::as_str).filter(|text| is_address(text)).collect();
    let v4: Vec<&str> = addresses.iter().copied().filter(|text| !text.contains(':')).collect();
    let v6: Vec<&str> = addresses.iter().copied().filter(|text| text.contains(':')).collect();
    json!({
        "ansible_default_ipv4": default_v4(facts),
        "ansible_default_ipv6": default_v6(facts, &v6),
        "ansible_all_ipv4_addresses": v4,
        "ansible_all_ipv6_addresses": files::with_link_local(facts, &v6),
        "ansible_interfaces": machine.nics.iter().map(|nic| sanitize_word(&nic.name)).collect::<Vec<_>>(),
        "ansible_dns": files::resolver(facts),
    })
}

fn join_version(parts: &[u32]) -> String {
    parts.iter().map(ToString::to_string).collect::<Vec<_>>().join(".")
}

fn megabytes(bytes: u64) -> u64 {
    bytes / (1024 * 1024)
}

/// Returns the number, vendor and model of each processor as a flat list.
fn processors(machine: &MachineFacts) -> Vec<String> {
    let processor_fields = |(number, (vendor, model)): (usize, &(String, String))| {
        [number.to_string(), plain_text(vendor), plain_text(model)]
    };
    machine.processors.iter().enumerate().flat_map(processor_fields).collect()
}

fn environment(machine: &MachineFacts) -> Map<String, Json> {
    let env = machine.env.iter();
    env.map(|(name, value)| (sanitize_word(name), strip_control_chars(value).into())).collect()
}

fn cmdline(machine: &MachineFacts) -> Map<String, Json> {
    let words = machine.cmdline.iter().map(|text| plain_text(text));
    let pair = |text: String| match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), value.into()),
        None => (text, true.into()),
    };
    words.map(pair).collect()
}

fn selinux(facts: &Facts) -> Json {
    match facts.selinux.as_str() {
        "" => json!({ "status": "disabled" }),
        mode => json!({ "status": "enabled", "mode": sanitize_word(mode) }),
    }
}

/// Parses the local facts that the host's administrator provides: JSON, or INI as sections with
/// options.
pub(super) fn local_facts(files: &[(String, String)]) -> Map<String, Json> {
    let value = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| ini_sections(text));
    files.iter().map(|(name, text)| (sanitize_word(name), value(text))).collect()
}

fn ini_sections(text: &str) -> Json {
    let mut sections: Vec<(&str, Map<String, Json>)> = Vec::new();
    for line in ini::parse(text, None) {
        match (line.content, sections.last_mut()) {
            (Content::Header(name), _) => sections.push((name, Map::new())),
            (Content::Entry(key, Some(value)), Some((_, options))) => {
                options.insert(key.to_lowercase(), value.into());
            }
            (Content::Entry(..), _) => {}
        }
    }
    sections.into_iter().collect()
}

fn mount(mount: &k3sup_rs_protocol::Mount) -> Json {
    json!({
        "mount": plain_text(&mount.path),
        "device": plain_text(&mount.device),
        "fstype": sanitize_word(&mount.kind),
        "options": plain_text(&mount.options),
        "size_total": mount.size_bytes,
        "size_available": mount.free_bytes,
        "block_size": mount.block,
        "block_total": mount.size_bytes.checked_div(mount.block).unwrap_or_default(),
        "block_available": mount.free_bytes.checked_div(mount.block).unwrap_or_default(),
        "inode_total": mount.inodes.0,
        "inode_available": mount.inodes.1,
    })
}

/// Returns the facts of an IPv4 address, including those derived from its prefix.
fn v4(address: Ipv4Addr, prefix: u8, broadcast: Option<IpAddr>) -> Json {
    let mask = u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or_default();
    json!({
        "address": address,
        "netmask": Ipv4Addr::from(mask),
        "network": Ipv4Addr::from(u32::from(address) & mask),
        "prefix": prefix.to_string(),
        "broadcast": broadcast.filter(|it| *it != address).map_or_default(|it| it.to_string()),
    })
}

fn interface(nic: &Nic) -> Json {
    let Json::Object(mut value) = json!({
        "device": sanitize_word(&nic.name),
        "active": nic.active,
        "macaddress": sanitize_word(&nic.mac),
        "mtu": nic.mtu,
        "type": sanitize_word(&nic.kind),
    }) else {
        return Json::Null;
    };
    let mut ipv4 = nic.addresses.iter().filter_map(|entry| match entry.address {
        IpAddr::V4(address) => Some(v4(address, entry.prefix, entry.broadcast)),
        IpAddr::V6(_) => None,
    });
    if let Some(first) = ipv4.next() {
        value.insert("ipv4".to_owned(), first);
    }
    let secondaries: Vec<Json> = ipv4.collect();
    if !secondaries.is_empty() {
        value.insert("ipv4_secondaries".to_owned(), secondaries.into());
    }
    let ipv6 = nic.addresses.iter().filter_map(|entry| match entry.address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => {
            let scope = match () {
                () if address.is_loopback() => "host",
                () if address.is_unicast_link_local() => "link",
                () => "global",
            };
            Some(json!({ "address": address, "prefix": entry.prefix.to_string(), "scope": scope }))
        }
    });
    let ipv6: Vec<Json> = ipv6.collect();
    if !ipv6.is_empty() {
        value.insert("ipv6".to_owned(), ipv6.into());
    }
    Json::Object(value)
}

/// Finds the interface that has the address `wanted`, and its entry for that address.
fn find_address<'a>(machine: &'a MachineFacts, wanted: &str) -> Option<(&'a Nic, &'a NicAddress)> {
    let wanted: IpAddr = wanted.parse().ok()?;
    let nics = machine.nics.iter();
    nics.flat_map(|nic| nic.addresses.iter().map(move |entry| (nic, entry)))
        .find(|(_, entry)| entry.address == wanted)
}

fn default_v4(facts: &Facts) -> Json {
    let default =
        facts.default_address.as_deref().filter(|text| is_address(text) && !text.contains(':'));
    let interface = facts.default_interface.as_deref().map(sanitize_word);
    let mut value = Map::from_iter([
        ("address".to_owned(), json!(default)),
        ("interface".to_owned(), json!(interface)),
    ]);
    // Roles test whether these are defined.
    value.retain(|_, field| !field.is_null());
    if let Some((nic, entry)) = default.and_then(|default| find_address(&facts.machine, default)) {
        let name = sanitize_word(&nic.name);
        let nic_fields = json!({
            "interface": name, "alias": name, "macaddress": sanitize_word(&nic.mac), "mtu": nic.mtu,
            "type": sanitize_word(&nic.kind),
        });
        let address = match entry.address {
            IpAddr::V4(address) => v4(address, entry.prefix, entry.broadcast),
            IpAddr::V6(_) => Json::Null,
        };
        for part in [address, nic_fields] {
            value.extend(part.as_object().cloned().unwrap_or_default());
        }
    }
    if let Some(gateway) = facts.machine.gateway.as_deref().filter(|text| is_address(text)) {
        value.insert("gateway".to_owned(), gateway.into());
    }
    Json::Object(value)
}

fn default_v6(facts: &Facts, addresses: &[&str]) -> Json {
    let default = facts.default_address.as_deref().filter(|text| text.contains(':'));
    let default = default.filter(|text| is_address(text)).or(addresses.first().copied());
    let Some((nic, entry)) = default.and_then(|default| find_address(&facts.machine, default))
    else {
        return json!({});
    };
    json!({
        "address": entry.address, "prefix": entry.prefix.to_string(), "scope": "global",
        "interface": sanitize_word(&nic.name), "macaddress": sanitize_word(&nic.mac), "mtu": nic.mtu,
        "type": sanitize_word(&nic.kind),
    })
}

fn date_time(facts: &Facts) -> Json {
    let ms = i64::try_from(facts.clock_unix_ms).unwrap_or_default();
    let utc: DateTime<Utc> = DateTime::from_timestamp_millis(ms).unwrap_or_default();
    let (zone, offset) = &facts.machine.zone;
    let offset = FixedOffset::east_opt(*offset).or(FixedOffset::east_opt(0));
    let local = offset.map_or_else(|| utc.fixed_offset(), |offset| utc.with_timezone(&offset));
    let formatted = |format: &str| local.format(format).to_string();
    json!({
        "date": formatted("%Y-%m-%d"),
        "time": formatted("%H:%M:%S"),
        "year": formatted("%Y"),
        "month": formatted("%m"),
        "day": formatted("%d"),
        "hour": formatted("%H"),
        "minute": formatted("%M"),
        "second": formatted("%S"),
        "weekday": formatted("%A"),
        "weekday_number": formatted("%w"),
        "weeknumber": formatted("%W"),
        "epoch": utc.timestamp().to_string(),
        "epoch_int": utc.timestamp().to_string(),
        "iso8601": utc.format("%Y-%m-%dT%H:%M:%SZ").to_string(),
        "iso8601_micro": utc.format("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
        "iso8601_basic": formatted("%Y%m%dT%H%M%S%6f"),
        "iso8601_basic_short": formatted("%Y%m%dT%H%M%S"),
        "tz": sanitize_word(zone),
        "tz_offset": formatted("%z"),
    })
}
/// Returns Ansible's distribution name (`lib/ansible/module_utils/facts/system/distribution.py`)
/// for an os-release(5) ID. Unknown IDs are capitalized.
fn distribution(id: &str) -> String {
    let id = file_name_word(id);
    let name = match id.as_str() {
        "almalinux" => "AlmaLinux",
        "amzn" => "Amazon",
        "arch" => "Archlinux",
        "centos" => "CentOS",
        "linuxmint" => "Linux Mint",
        "ol" => "OracleLinux",
        "opensuse-leap" => "openSUSE Leap",
        "opensuse-microos" => "openSUSE MicroOS",
        "opensuse-tumbleweed" => "openSUSE Tumbleweed",
        "pop" => "Pop!_OS",
        "raspbian" => "Debian",
        "rhel" => "RedHat",
        "sles" => "SLES",
        _ => {
            let mut letters = id.chars();
            let first = letters.next().map(|first| first.to_ascii_uppercase());
            return first.into_iter().chain(letters).collect();
        }
    };
    name.to_owned()
}

/// Returns the file by which Ansible identifies the distribution, and its name for that format.
fn distribution_file(facts: &Facts) -> (&'static str, &'static str) {
    match (facts.os_id.as_str(), os_family(facts).as_str()) {
        ("ol", _) => ("/etc/oracle-release", "OracleLinux"),
        ("centos", _) if facts.os_name.contains("Stream") => ("/etc/centos-release", "CentOS"),
        ("amzn", _) => ("/etc/os-release", "Amazon"),
        ("flatcar", _) => ("/etc/os-release", "Flatcar"),
        (_, "RedHat") => ("/etc/redhat-release", "RedHat"),
        (_, "Alpine") => ("/etc/alpine-release", "Alpine"),
        (_, "Archlinux") => ("/etc/arch-release", "Archlinux"),
        (_, "Suse") => ("/etc/os-release", "SUSE"),
        (_, "Debian") => ("/etc/os-release", "Debian"),
        _ => ("/etc/os-release", "NA"),
    }
}

/// Returns the part of a version before the first dot.
fn major_version(version: &str) -> &str {
    version.split('.').next().unwrap_or_default()
}

/// Returns Ansible's OS family name for families with a supported package manager, otherwise the
/// distribution.
fn os_family(facts: &Facts) -> String {
    let is_any_of = |names: &[&str]| {
        let os_ids = std::iter::once(facts.os_id.as_str()).chain(facts.os_like.split(' '));
        os_ids.into_iter().any(|os_id| names.contains(&os_id))
    };
    match () {
        () if is_any_of(&["debian", "ubuntu"]) => "Debian".to_owned(),
        () if is_any_of(&["rhel", "fedora", "centos"]) => "RedHat".to_owned(),
        () if is_any_of(&["alpine"]) => "Alpine".to_owned(),
        () if is_any_of(&["arch"]) => "Archlinux".to_owned(),
        () if is_any_of(&["suse", "opensuse"]) => "Suse".to_owned(),
        () => distribution(&facts.os_id),
    }
}

/// Returns the directory that the executor was pushed to, or `None` if it was not pushed, as on the
/// control node. Only a pushed executor is named after its own hash.
fn executor_cache(facts: &Facts) -> Option<&str> {
    let (directory, name) = facts.executor_path.rsplit_once('/')?;
    let hash = name.strip_prefix("k3sup-rs-")?;
    let pushed = hash.len() == 16 && facts.executor_sha256.starts_with(hash);
    let is_cache_dir = directory
        .rsplit_once("/k3sup-rs")
        .is_some_and(|(_, user)| user.chars().all(|it| it == '-' || it.is_ascii_digit()));
    (pushed && is_cache_dir && sanitize_word(directory) == directory).then_some(directory)
}

fn is_address(text: &str) -> bool {
    text.parse::<std::net::IpAddr>().is_ok()
}

/// Keeps only letters, digits and `-_.:+@/`, up to 128 characters.
fn sanitize_word(text: &str) -> String {
    text.chars().filter(|c| c.is_ascii_alphanumeric() || "-_.:+@/".contains(*c)).take(128).collect()
}

/// Like [`sanitize_word`], but safe as part of a file name: playbooks include `{{ ansible_os_family }}.yml`
/// and fetch into `{{ ansible_hostname }}/`.
fn file_name_word(text: &str) -> String {
    sanitize_word(text).replace('/', "_").trim_start_matches('.').to_owned()
}

/// Removes control characters, braces and `%`, and truncates to 256 characters.
fn plain_text(text: &str) -> String {
    text.chars().filter(|c| !c.is_control() && !"{}%".contains(*c)).take(256).collect()
}

/// Removes control characters and truncates to 16,384 characters. Data from a host is never
/// rendered as a template, whatever it contains.
fn strip_control_chars(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(16 * 1024).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_used_in_file_names_cannot_be_paths() {
        for path in ["../../tmp/x", "/tmp/x", "..", "x..."] {
            let mut host = Facts::default();
            for field in [
                &mut host.hostname,
                &mut host.os_id,
                &mut host.os_version,
                &mut host.architecture,
                &mut host.service_manager,
                &mut host.machine.codename,
                &mut host.machine.package_manager,
            ] {
                path.clone_into(field);
            }
            let all = facts(&host);
            let names = "hostname nodename fqdn domain os_family distribution distribution_version \
                         distribution_release architecture service_mgr pkg_mgr";
            for name in names.split(' ') {
                let value = all[&format!("ansible_{name}")].as_str().unwrap();
                assert!(!value.contains('/') && value != "..", "{name}: {value}");
            }
        }
    }

    #[test]
    fn a_host_without_a_default_route_has_no_default_address() {
        assert_eq!(facts(&Facts::default())["ansible_default_ipv4"], json!({}));
    }

    #[test]
    fn distribution_names_match_ansible() {
        for (id, name) in [
            ("debian", "Debian"),
            ("ubuntu", "Ubuntu"),
            ("raspbian", "Debian"),
            ("rocky", "Rocky"),
            ("alpine", "Alpine"),
            ("rhel", "RedHat"),
            ("opensuse-leap", "openSUSE Leap"),
            ("", ""),
        ] {
            assert_eq!(distribution(id), name);
        }
        assert_eq!(
            (major_version("22.04"), major_version("12"), major_version("")),
            ("22", "12", "")
        );
    }
}
