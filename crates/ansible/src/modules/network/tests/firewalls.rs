use serde_json::json;

use crate::modules::test_host::TestHost;

#[test]
fn firewalld_arguments() {
    TestHost::default().with_command("--query-service=ssh", "yes").assert_plans("firewalld", &[
        (json!({"state": "enabled", "service": "ssh"}), ""),
        (json!({"state": "enabled", "port": "80/tcp", "timeout": 5}), "firewall-cmd --add-port=80/tcp --timeout=5"),
        (json!({"state": "enabled", "protocol": "vrrp", "permanent": true, "immediate": true}), "--permanent --add-protocol=vrrp; firewall-cmd --add-protocol=vrrp"),
        (json!({"state": "enabled", "source": "10.0.0.0/8", "zone": "trusted"}), "--zone=trusted --add-source=10.0.0.0/8"),
        (json!({"state": "enabled", "interface": "eth1"}), "--change-interface=eth1"),
        (json!({"state": "enabled", "rich_rule": "rule drop"}), "--add-rich-rule=rule drop"),
        (json!({"state": "enabled", "icmp_block": "redirect"}), "--add-icmp-block=redirect"),
        (json!({"state": "enabled", "masquerade": true}), "--add-masquerade"),
        (json!({"state": "disabled", "service": "ssh", "permanent": true, "offline": true}), "firewall-offline-cmd --remove-service-from-zone=ssh"),
        (json!({"state": "present", "zone": "new", "offline": true}), "firewall-offline-cmd --new-zone=new"),
    ]);
}

#[test]
fn iptables_arguments() {
    let host = TestHost::default().with_command("-C OLD", "");
    for (key, words) in [
        ("protocol", "-p x"),
        ("source", "-s x"),
        ("destination", "-d x"),
        ("match", "-m x"),
        ("jump", "-j x"),
        ("goto", "-g x"),
        ("in_interface", "-i x"),
        ("out_interface", "-o x"),
        ("source_port", "--source-port x"),
        ("destination_port", "--destination-port x"),
        ("destination_ports", "-m multiport --dports x"),
        ("to_ports", "--to-ports x"),
        ("to_source", "--to-source x"),
        ("to_destination", "--to-destination x"),
        ("comment", "-m comment --comment x"),
        ("ctstate", "-m conntrack --ctstate x"),
        ("src_range", "-m iprange --src-range x"),
        ("dst_range", "-m iprange --dst-range x"),
        ("limit", "-m limit --limit x"),
        ("limit_burst", "-m limit --limit-burst x"),
        ("uid_owner", "-m owner --uid-owner x"),
        ("gid_owner", "-m owner --gid-owner x"),
        ("reject_with", "-j REJECT --reject-with x"),
        ("icmp_type", "--icmp-type x"),
        ("log_prefix", "-j LOG --log-prefix x"),
        ("log_level", "-j LOG --log-level x"),
    ] {
        host.assert_plans(
            "iptables",
            &[(json!({"chain": "IN", key: "x"}), &format!("-A IN {words}"))],
        );
    }
    host.assert_plans("iptables", &[
        (json!({"chain": "IN", "match_set": "s", "match_set_flags": "src"}), "-m set --match-set s src"),
        (json!({"chain": "IN", "tcp_flags": {"flags": ["ALL"], "flags_set": ["ACK", "SYN"]}}), "--tcp-flags ALL ACK,SYN"),
        (json!({"chain": "IN", "syn": "negate", "action": "insert", "rule_num": 2}), "-I IN 2 ! --syn"),
        (json!({"chain": "IN", "syn": "yes"}), "error: argument `syn`"),
        (json!({"chain": "OLD", "jump": "DROP", "numeric": true}), ""),
        (json!({"chain": "OLD", "jump": "DROP", "state": "absent"}), "-D OLD -j DROP"),
        (json!({"flush": true, "table": "nat", "ip_version": "ipv6", "wait": 3}), "ip6tables -w 3 -t nat -F"),
        (json!({"chain": "IN", "policy": "DROP"}), "-P IN DROP"),
        (json!({"chain": "IN", "chain_management": true}), "-N IN"),
    ]);
}

#[test]
fn ufw_arguments() {
    let host = TestHost::default();
    host.assert_plans("ufw", &[
        (json!({"logging": true, "default": "deny", "direction": "routed"}), "ufw logging on; /bin/sh -c ufw default deny routed"),
        (json!({"rule": "allow", "route": true, "insert": 1, "interface_in": "a", "interface_out": "b", "log": true}), "route insert 1 allow in on a out on b log from any"),
        (json!({"rule": "deny", "from_ip": "a", "from_port": 1, "to_ip": "b", "to_port": 2, "proto": "udp", "comment": "c"}), "deny from a port 1 to b port 2 proto udp comment c"),
        (json!({"rule": "limit", "delete": true, "direction": "in", "interface": "a", "name": "SSH"}), "delete limit in on a from any to any app SSH"),
    ]);
    let args = json!({"rule": "allow", "state": "enabled"});
    assert_eq!(host.result("ufw", &args, &["changed\n", "unchanged\n"])["changed"], true);
    assert_eq!(host.result("ufw", &args, &["unchanged\n", "unchanged\n"])["changed"], false);
}
