//! Selects facts by `gather_subset`.

use std::collections::BTreeSet;

use serde_json::{Map, Value as Json};

/// The subsets with the prefixes of their facts. The first match applies, and the facts that remain
/// describe network interfaces.
const SUBSETS: &[(&str, &[&str])] = &[
    ("apparmor", &["apparmor"]),
    ("caps", &["system_capabilities"]),
    ("cmdline", &["cmdline", "proc_cmdline"]),
    ("date_time", &["date_time"]),
    ("distribution", &["distribution", "os_"]),
    ("dns", &["dns"]),
    ("env", &["env"]),
    ("fips", &["fips"]),
    ("local", &["local"]),
    ("lsb", &["lsb"]),
    ("pkg_mgr", &["pkg_mgr"]),
    ("python", &["python"]),
    ("selinux", &["selinux"]),
    ("service_mgr", &["service_mgr"]),
    ("ssh_pub_keys", &["ssh_host_"]),
    ("user", &["user_", "real_", "effective_"]),
    ("chroot", &["is_chroot"]),
    ("loadavg", &["loadavg"]),
    ("virtual", &["virtualization_"]),
    (
        "hardware",
        &[
            "processor",
            "mem",
            "swap",
            "mounts",
            "devices",
            "uptime",
            "bios_",
            "board_",
            "chassis_",
            "product_",
            "system_vendor",
        ],
    ),
    (
        "platform",
        &[
            "hostname",
            "nodename",
            "fqdn",
            "domain",
            "machine",
            "architecture",
            "userspace_",
            "system",
            "kernel",
        ],
    ),
    ("network", &["default_ipv", "all_ipv", "interfaces"]),
];

/// The subsets that `min` leaves out.
const OPTIONAL: [&str; 5] = ["chroot", "loadavg", "virtual", "hardware", "network"];

/// The subsets of Ansible whose facts are never gathered.
pub(crate) const UNAVAILABLE: [&str; 6] =
    ["facter", "ohai", "iscsi", "nvme", "fibre_channel_wwn", "systemd"];

/// Returns the subset that has the name `name`, or a fact of that name.
fn subset_of(name: &str) -> Option<&'static str> {
    let mut subsets = SUBSETS.iter();
    let found = subsets.find(|(subset, prefixes)| {
        *subset == name || prefixes.iter().any(|prefix| name.starts_with(prefix))
    });
    found.map(|(subset, _)| *subset)
}

/// Removes the facts that `request`, the value of `gather_subset`, does not select.
pub(crate) fn select(facts: &mut Map<String, Json>, request: &[String]) -> Result<(), String> {
    let all = || SUBSETS.iter().map(|(subset, _)| *subset);
    let minimal = || all().filter(|subset| !OPTIONAL.contains(subset));
    let mut selected: BTreeSet<&str> = minimal().collect();
    let (mut excluded, mut named) = (BTreeSet::new(), BTreeSet::new());
    for entry in request.iter().filter(|entry| !UNAVAILABLE.contains(&entry.as_str())) {
        match (entry.as_str(), entry.strip_prefix('!')) {
            ("all", _) => selected.extend(all()),
            ("min", _) => {}
            (_, Some("all")) => excluded.extend(OPTIONAL),
            (_, Some("min")) => excluded.extend(minimal()),
            (_, Some(name)) => excluded.extend(all().filter(|subset| *subset == name)),
            (name, None) => {
                let allowed = || all().collect::<Vec<_>>().join(", ");
                let error = || {
                    format!("Bad subset '{name}' in `gather_subset`; use all, min, {}", allowed())
                };
                named.insert(subset_of(name).ok_or_else(error)?);
            }
        }
    }
    if request.is_empty() {
        selected.extend(all());
    }
    selected.retain(|subset| !excluded.contains(subset));
    selected.extend(named);
    if selected.contains("hardware") || selected.contains("network") {
        selected.extend(["platform", "distribution"]);
    }
    facts.retain(|name, _| {
        let name = name.strip_prefix("ansible_");
        name.is_none_or(|name| selected.contains(subset_of(name).unwrap_or("network")))
    });
    Ok(())
}
