//! Facts derived from small files on the host: firmware, disks, memory and host keys.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use k3sup_rs_protocol::Facts;
use serde_json::{Map, Value as Json, json};

use super::{
    distribution, is_address, major_version, plain_text, sanitize_word, strip_control_chars,
};

type Files = BTreeMap<String, String>;

/// The firmware facts, each read from a DMI file of the same name.
const FIRMWARE: [&str; 17] = [
    "bios_date",
    "bios_vendor",
    "bios_version",
    "board_asset_tag",
    "board_name",
    "board_serial",
    "board_vendor",
    "board_version",
    "chassis_asset_tag",
    "chassis_serial",
    "chassis_vendor",
    "chassis_version",
    "product_name",
    "product_serial",
    "product_uuid",
    "product_version",
    "system_vendor",
];

pub(super) fn facts(facts: &Facts) -> Map<String, Json> {
    let files = &facts.machine.files;
    let mut variables = Map::new();
    let mut set = |name: &str, value: Json| variables.insert(format!("ansible_{name}"), value);
    for name in FIRMWARE {
        let content = text(files, &format!("/sys/class/dmi/id/{}", name.replace("system", "sys")));
        set(name, if content.is_empty() { "NA".into() } else { plain_text(content).into() });
    }
    for kind in ["dsa", "rsa", "ecdsa", "ed25519"] {
        let words = text(files, &format!("/etc/ssh/ssh_host_{kind}_key.pub")).split_whitespace();
        for (part, content) in ["public_keytype", "public"].into_iter().zip(words) {
            set(&format!("ssh_host_key_{kind}_{part}"), strip_control_chars(content).into());
        }
    }
    let load = text(files, "/proc/loadavg").split(' ').filter_map(|load| load.parse::<f64>().ok());
    set("loadavg", ["1m", "5m", "15m"].into_iter().zip(load).collect());
    set("fips", (text(files, "/proc/sys/crypto/fips_enabled") == "1").into());
    set("memory_mb", memory_facts(text(files, "/proc/meminfo")));
    set("lsb", lsb(facts));
    set(
        "devices",
        block_devices_in(files, "/sys/block")
            .map(|name| (sanitize_word(name), disk_facts(files, name)))
            .collect(),
    );
    variables
}

/// Returns `addresses` plus the IPv6 link-local addresses, which playbooks use to detect that IPv6
/// is enabled.
pub(super) fn with_link_local(facts: &Facts, addresses: &[&str]) -> Vec<String> {
    let lines = text(&facts.machine.files, "/proc/net/if_inet6").lines();
    let all_addresses = lines.filter_map(|line| u128::from_str_radix(line.get(..32)?, 16).ok());
    let local = all_addresses.map(Ipv6Addr::from).filter(Ipv6Addr::is_unicast_link_local);
    addresses
        .iter()
        .map(ToString::to_string)
        .chain(local.map(|address| address.to_string()))
        .collect()
}

/// Returns the settings of resolv.conf(5). Roles test which of them are defined, so one that the
/// file lacks is left out.
pub(super) fn resolver(facts: &Facts) -> Map<String, Json> {
    let (servers, search) = &facts.machine.dns;
    let servers: Vec<&str> =
        servers.iter().map(String::as_str).filter(|it| is_address(it)).collect();
    let search: Vec<String> = search.iter().map(|domain| sanitize_word(domain)).collect();
    let mut settings = Map::new();
    if !servers.is_empty() {
        settings.insert("nameservers".to_owned(), servers.into());
    }
    if !search.is_empty() {
        settings.insert("search".to_owned(), search.into());
    }
    let option = |word: &str| match word.split_once(':') {
        Some((name, value)) => (sanitize_word(name), Json::from(sanitize_word(value))),
        None => (sanitize_word(word), Json::Bool(true)),
    };
    for line in text(&facts.machine.files, "/etc/resolv.conf").lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, value): (&str, Json) = match words.as_slice() {
            ["domain", domain, ..] => ("domain", sanitize_word(domain).into()),
            ["sortlist", list @ ..] => ("sortlist", list.iter().copied().map(plain_text).collect()),
            ["options", list @ ..] => ("options", list.iter().copied().map(option).collect()),
            _ => continue,
        };
        settings.insert(name.to_owned(), value);
    }
    settings
}

fn text<'a>(files: &'a Files, path: &str) -> &'a str {
    files.get(path).map_or("", String::as_str)
}

/// Returns the rest of the line that starts with `name`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))
        .map(|value| value.trim_matches([' ', '"']))
}

fn memory_facts(info: &str) -> Json {
    let kib = |name| field(info, name)?.strip_suffix(" kB")?.parse::<i64>().ok();
    let mib = |name| kib(name).unwrap_or_default() / 1024;
    let (total, free) = (mib("MemTotal:"), mib("MemFree:"));
    let reclaimable = free + mib("Cached:") + mib("Buffers:");
    let (swap, swap_free) = (mib("SwapTotal:"), mib("SwapFree:"));
    json!({
        "real": { "total": total, "used": total - free, "free": free },
        "nocache": { "free": reclaimable, "used": total - reclaimable },
        "swap": { "total": swap, "free": swap_free, "used": swap - swap_free, "cached": mib("SwapCached:") },
    })
}

/// Returns the `lsb_release` facts, from `/etc/lsb-release` or else os-release(5).
fn lsb(facts: &Facts) -> Json {
    let lsb_release = text(&facts.machine.files, "/etc/lsb-release");
    let field_or =
        |name: &str, fallback: &str| plain_text(field(lsb_release, name).unwrap_or(fallback));
    let release = field_or("DISTRIB_RELEASE=", &facts.os_version);
    json!({
        "id": field_or("DISTRIB_ID=", &distribution(&facts.os_id)),
        "description": field_or("DISTRIB_DESCRIPTION=", &facts.os_name),
        "codename": field_or("DISTRIB_CODENAME=", &facts.machine.codename),
        "major_release": major_version(&release),
        "release": release,
    })
}

/// Returns the names of the block devices directly under `directory`.
fn block_devices_in<'a>(files: &'a Files, directory: &'a str) -> impl Iterator<Item = &'a str> {
    let name = move |path: &'a String| path.strip_prefix(directory)?.strip_circumfix('/', "/size");
    files.keys().filter_map(name).filter(|name| !name.contains('/'))
}

fn disk_facts(files: &Files, name: &str) -> Json {
    let directory = format!("/sys/block/{name}");
    let attribute =
        |file: &str| files.get(&format!("{directory}/{file}")).map(|text| plain_text(text));
    let sectors = |file: &str| attribute(file).and_then(|text| text.parse().ok()).unwrap_or(0_u64);
    let partition = |name: &str| {
        let (start, sectors) =
            (attribute(&format!("{name}/start")), sectors(&format!("{name}/size")));
        (
            sanitize_word(name),
            json!({ "start": start, "sectors": sectors, "size": format_size(sectors) }),
        )
    };
    json!({
        "model": attribute("device/model"),
        "vendor": attribute("device/vendor"),
        "removable": attribute("removable"),
        "rotational": attribute("queue/rotational"),
        "sectorsize": attribute("queue/logical_block_size"),
        "sectors": sectors("size"),
        "size": format_size(sectors("size")),
        "partitions": block_devices_in(files, &directory).map(partition).collect::<Json>(),
    })
}

/// Formats a size given in sectors. The kernel always counts 512-byte sectors, whatever the disk's
/// sector size.
#[expect(clippy::cast_precision_loss, reason = "the size is rounded to two decimals anyway")]
fn format_size(sectors: u64) -> String {
    let bytes = sectors.saturating_mul(512);
    let units = [(50, "PB"), (40, "TB"), (30, "GB"), (20, "MB"), (10, "KB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes >> shift > 0).unwrap_or((0, "Bytes"));
    format!("{:.2} {unit}", bytes as f64 / 2_f64.powi(shift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_keys_and_firmware_have_ansibles_forms() {
        let mut host = Facts::default();
        let files = [
            ("/sys/block/sda/size", "41943040"),
            ("/sys/block/sda/sda1/size", "3072"),
            ("/proc/net/if_inet6", "fe800000000000000000000000000001 02 40 20 80 eth0"),
            ("/sys/class/dmi/id/sys_vendor", "QEMU"),
            ("/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAA= root@one"),
        ];
        host.machine.files = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
        assert_eq!(with_link_local(&host, &["fd00::1"]), ["fd00::1", "fe80::1"]);
        let all = facts(&host);
        assert_eq!(all["ansible_devices"]["sda"]["size"], "20.00 GB");
        assert_eq!(all["ansible_devices"]["sda"]["partitions"]["sda1"]["size"], "1.50 MB");
        assert_eq!(all["ansible_system_vendor"], "QEMU");
        assert_eq!(all["ansible_board_name"], "NA");
        assert_eq!(all["ansible_ssh_host_key_rsa_public"], "AAAA=");
    }

    #[test]
    fn the_resolver_has_only_the_settings_of_its_file() {
        let mut facts = Facts::default();
        assert!(resolver(&facts).is_empty());
        facts.machine.dns.0.push("10.0.0.1".into());
        let file = "# domain old\ndomain home.lan\noptions edns0 ndots:2\nsortlist 10.0.0.0/8";
        facts.machine.files.insert("/etc/resolv.conf".into(), file.into());
        let expected = json!({
            "nameservers": ["10.0.0.1"], "domain": "home.lan", "sortlist": ["10.0.0.0/8"],
            "options": {"edns0": true, "ndots": "2"},
        });
        assert_eq!(Json::from(resolver(&facts)), expected);
    }
}
