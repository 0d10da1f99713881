use k3sup_rs_core::problem::{Problem, Severity};

use super::*;
use crate::checks::virtual_ip::{check_operation, check_settings};

const CONFIG: &str = "10.0.0.11 # s1\n10.0.0.12 # s2\n10.0.0.10 dev eth0\n";

/// Returns the facts of a host with one interface for each of `addresses`.
fn host(addresses: &str) -> Facts {
    let mut facts = Facts::default();
    for (index, text) in addresses.split(' ').enumerate() {
        let (address, prefix) = text.split_once('/').unwrap();
        facts.addresses.push(address.to_owned());
        let (address, prefix) = (address.parse().unwrap(), prefix.parse().unwrap());
        let addresses = vec![NicAddress { address, prefix, broadcast: None }];
        facts.machine.nics.push(Nic { name: format!("eth{index}"), addresses, ..Nic::default() });
    }
    facts
}

fn cluster<'a>(setting: &str, facts: &'a [Facts]) -> VirtualIp<'a> {
    let servers = facts.iter().zip(["s1", "s2"]).map(|(facts, name)| VirtualIpHost {
        name,
        setting: Some(setting.to_owned()),
        address: facts.addresses[0].parse().ok(),
        facts: Some(facts),
        is_ready: true,
        ..VirtualIpHost::default()
    });
    VirtualIp::new(servers.collect(), Vec::new()).unwrap()
}

#[track_caller]
fn assert_reports(findings: &[Problem], expected: &str) {
    let bad = findings.iter().filter(|it| it.severity == Severity::Bad);
    let text: String = bad.map(Problem::line).collect();
    assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
}

#[test]
fn the_address_must_be_free_and_in_a_subnet_of_the_server() {
    for (setting, addresses, expected) in [
        ("10.0.0.10", "10.0.0.11/24", ""),
        ("10.0.0.10/24", "10.0.0.11/24", ""),
        ("10.0.1.0", "10.0.0.11/16", ""),
        ("fd00::10", "fd00::11/64", ""),
        ("10.0.1.10", "10.0.0.11/24", "outside the subnets of this server: 10.0.0.11/24 on eth0"),
        ("10.0.0.10", "10.0.0.11/32", "outside"),
        ("10.0.0.255", "10.0.0.11/24", "broadcast"),
        ("10.0.0.10/16", "10.0.0.11/24", "/24 subnet"),
        ("fd00::10", "10.0.0.11/24 fd00::11/64", "IP family"),
        ("10.0.0.10", "10.0.0.11/24 10.0.0.10/32", "in use"),
    ] {
        assert_reports(&check_settings(&cluster(setting, &[host(addresses)])), expected);
    }
}

#[test]
fn conflicting_settings_are_refused() {
    let facts = ["10.0.0.11/24", "10.0.0.12/24"].map(host);
    let check = |change: fn(&mut VirtualIpHost<'_>), expected| {
        let mut vip = cluster("10.0.0.10", &facts);
        change(&mut vip.servers[1]);
        assert_reports(&check_settings(&vip), expected);
    };
    check(|it| it.setting = None, "here as on s1");
    check(|it| it.bind_address = Some("10.0.0.12".to_owned()), "`bind-address`");
    check(|it| it.reserved.push(("ansible_host", [10, 0, 0, 10].into())), "`ansible_host`");
    check(|it| it.system_config = Some(" virtual_router_id 10"), "router ID 10");
    check(|it| it.system_config = Some(" virtual_router_id 101"), "");
}

#[test]
fn advertisements_use_the_network_of_the_nodes() {
    let facts = ["10.9.0.1/24 10.0.0.11/24", "10.9.0.2/24 10.0.0.12/24"].map(host);
    let vip = cluster("10.0.0.10", &facts);
    let instance = vip.instance(&vip.servers[0]).unwrap();
    assert_eq!((instance.source_interface, instance.interface), ("eth0", "eth1"));
    assert_eq!(instance.peers, [("s2", IpAddr::from([10, 9, 0, 2]))]);
}

#[test]
fn peers_outside_the_run_are_considered() {
    let facts = ["10.0.0.11/24", "10.0.0.22/24"].map(host);
    let mut vip = cluster("10.0.0.10", &facts);
    vip.servers[0].config = Some(CONFIG);
    assert_eq!(vip.unaware_peer(&vip.servers[1]), None);
    vip.servers[0].is_excluded = true;
    assert_eq!(vip.unaware_peer(&vip.servers[1]), Some("s1"));
    assert_eq!(vip.peer_address(&vip.servers[1]), parse_address("10.0.0.22"));
    vip.servers[1].facts = None;
    assert_eq!(vip.peer_address(&vip.servers[1]), parse_address("10.0.0.12"));
}

#[test]
fn a_member_stays_a_peer_although_the_inventory_lacks_it() {
    let (facts, address) = ([host("10.0.0.11/24")], IpAddr::from([10, 0, 0, 12]));
    let mut vip = cluster("10.0.0.10", &facts);
    vip.servers[0].config = Some(CONFIG);
    assert_eq!(vip.instance(&vip.servers[0]).unwrap().peers, []);
    vip.members.push(address);
    assert_eq!(vip.instance(&vip.servers[0]).unwrap().peers, [("s2", address)]);
}

#[test]
fn a_node_does_not_take_the_virtual_ip_for_its_own() {
    assert_eq!(first_own_address(&host("10.0.0.10/32 10.0.0.11/24")).unwrap(), "10.0.0.11");
    assert_eq!(first_own_address(&host("10.0.0.10/32 10.9.0.11/24")).unwrap(), "10.0.0.10");
}

#[test]
fn a_node_does_not_take_the_address_of_a_container_network_for_its_own() {
    for (name, expected) in
        [("cni0", "192.168.1.5"), ("br-0123456789ab", "192.168.1.5"), ("br-lan", "10.42.0.1")]
    {
        let mut facts = host("10.42.0.1/24 192.168.1.5/24 192.168.1.5/32");
        name.clone_into(&mut facts.machine.nics[0].name);
        "kube-ipvs0".clone_into(&mut facts.machine.nics[2].name);
        assert_eq!(first_own_address(&facts).unwrap(), expected, "{name}");
    }
}

#[test]
fn exactly_one_server_holds_the_address() {
    let holder = "10.0.0.11/24 10.0.0.10/32";
    for (addresses, active, expected, must_restart) in [
        ([holder, "10.0.0.12/24"], true, "", false),
        ([holder, "10.0.0.12/24"], false, "is not running", false),
        ([holder, "10.0.0.22/24"], true, "lacks 10.0.0.22", false),
        (["10.0.0.11/24", "10.0.0.12/24"], true, "no server holds", true),
        ([holder, "10.0.0.12/24 10.0.0.10/32"], true, "s1 and s2 hold", true),
    ] {
        let facts = addresses.map(host);
        let service =
            ServiceFacts { exists: true, active, enabled: true, ..ServiceFacts::default() };
        let mut vip = cluster("10.0.0.10", &facts);
        for server in &mut vip.servers {
            (server.config, server.service) = (Some(CONFIG), Some(&service));
        }
        assert_reports(&check_settings(&vip), "");
        assert_reports(&check_operation(&vip), expected);
        assert_eq!(vip.instance(&vip.servers[0]).unwrap().must_restart, must_restart);
        assert_eq!(vip.instance(&vip.servers[0]).unwrap().was_down, !active);
    }
}
