//! A cluster whose nodes are given addresses on a second network.

use crate::fleet::{Fleet, MachineSpec};
use crate::machines::{Login, NET};
use crate::support::unchanged_hosts;

const HOSTS: [MachineSpec; 4] = [
    ("server1", 11, Login::Root),
    ("server2", 12, Login::Root),
    ("agent1", 21, Login::Root),
    ("lb1", 31, Login::Root),
];

/// First three octets of the second network, which has no default route.
const SECOND: &str = "10.78.0";

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn joins_peers_and_the_balancer_use_the_second_network() {
    let mut fleet = Fleet::boot(&HOSTS);
    fleet.network.ip(&["addr", "add", &format!("{SECOND}.1/24"), "dev", "br0"]);
    for (name, last, _) in HOSTS {
        fleet.on(name, &format!("ip addr add {SECOND}.{last}/24 dev host0"));
    }
    fleet.groups.insert("servers", vec!["server1".to_owned(), "server2".to_owned()]);
    fleet.groups.insert("agents", vec!["agent1".to_owned()]);
    fleet.groups.insert("loadbalancers", vec!["lb1".to_owned()]);
    fleet.raise_check_timeout();
    let address = format!("\"{{{{ ansible_host | replace('{NET}', '{SECOND}') }}}}\"");
    fleet.vars.insert("servers", format!("{{config: {{node-ip: {address}}}}}"));
    fleet.vars.insert("agents", format!("{{node_ip: {address}}}"));
    fleet.ok("up", &["--yes"]);
    fleet.wait_ready(3);
    for (host, script, expected) in [
        ("server2", "cat /etc/k3sup/config.yaml.d/bootstrap.yaml", "11:6443"),
        ("agent1", "cat /etc/k3sup/config.yaml.d/bootstrap.yaml", "11:6443"),
        ("lb1", "grep ' check port ' /etc/haproxy/haproxy.cfg", "12:6443"),
        ("server2", "ss -Htn state established '( sport = :2380 or dport = :2380 )'", "11:"),
    ] {
        let output = fleet.on(host, script);
        assert!(output.contains(&format!("{SECOND}.{expected}")), "{host}: {output}");
        assert!(!output.contains(NET), "{host}: {output}");
    }
    let second_run = fleet.ok("up", &["--yes"]);
    assert_eq!(unchanged_hosts(&second_run), HOSTS.len(), "{second_run}");
}
