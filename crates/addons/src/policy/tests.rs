use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::{Value as Json, json};

use super::nftables::Table;
use super::objects::Protocol::{self, Sctp, Tcp, Udp};
use super::rules::{Cluster, Ruleset, port_range};
use crate::testing::objects;

const WEB: &str = "10.42.0.2";
const DB: &str = "10.42.0.3";
const REMOTE_WEB: &str = "10.42.1.2";
const MONITOR: &str = "10.42.1.3";
const OUTSIDE: &str = "198.51.100.7";

fn pod(namespace: &str, app: &str, address: &str, port: u16) -> Json {
    let node = if address.starts_with("10.42.0.") { "here" } else { "there" };
    json!({
        "metadata": { "namespace": namespace, "name": address, "uid": address, "labels": { "app": app } },
        "spec": { "nodeName": node, "containers": [{ "ports": [{ "name": "main", "containerPort": port }] }] },
        "status": { "podIP": address },
    })
}

fn pods() -> Vec<Json> {
    vec![
        pod("shop", "web", WEB, 80),
        pod("shop", "db", DB, 5432),
        pod("shop", "web", REMOTE_WEB, 8080),
        pod("tools", "web", MONITOR, 9090),
    ]
}

fn app(name: &str) -> Json {
    json!({ "matchLabels": { "app": name } })
}

fn ingress(rules: &Json) -> Json {
    json!({ "podSelector": app("db"), "policyTypes": ["Ingress"], "ingress": rules })
}

fn rules_with(specs: &[Json], pods: &[Json], sandboxes: &[(&str, &str)]) -> Ruleset {
    let policy = |(index, spec)| json!({ "metadata": { "namespace": "shop", "name": format!("p{index}") }, "spec": spec });
    let policies = objects(&Vec::from_iter(specs.iter().enumerate().map(policy)));
    let namespaces = objects(
        &["shop", "tools"]
            .map(|name| json!({ "metadata": { "name": name, "labels": { "app": name } } })),
    );
    let sandboxes =
        sandboxes.iter().map(|(address, uid)| (address.parse().unwrap(), (*uid).to_owned()));
    let cluster = Cluster { policies: &policies, pods: &objects(pods), namespaces: &namespaces };
    Ruleset::new(&cluster, "here", &sandboxes.collect())
}

fn rules(specs: &[Json]) -> Ruleset {
    rules_with(specs, &pods(), &[])
}

fn allows(rules: &Ruleset, from: &str, to: &str, protocol: Protocol, port: u16) -> bool {
    let side = |pods: &BTreeMap<Ipv4Addr, Option<usize>>, pod: &str, peer: &str| {
        let peer = peer.parse::<Ipv4Addr>().unwrap().to_bits();
        match pods.get(&pod.parse().unwrap()) {
            None => !pod.starts_with("10.42.0."),
            Some(None) => true,
            Some(Some(index)) => rules.filters[*index].iter().any(|(peers, ports)| {
                (peers.0..=peers.1).contains(&peer)
                    && ports.contains(port_range(protocol, port, port).0)
            }),
        }
    };
    side(&rules.egress, from, to) && side(&rules.ingress, to, from)
}

#[test]
fn peers_are_selected_by_pod_namespace_and_block() {
    let sources = [WEB, REMOTE_WEB, MONITOR, OUTSIDE];
    let block = json!({ "cidr": "0.0.0.0/0", "except": ["10.42.1.0/24"] });
    for (from, expected) in [
        (json!([]), &sources[..]),
        (json!([{ "podSelector": app("web") }]), &[WEB, REMOTE_WEB]),
        (json!([{ "namespaceSelector": app("tools") }]), &[MONITOR]),
        (json!([{ "namespaceSelector": {}, "podSelector": app("web") }]), &sources[..3]),
        (json!([{ "namespaceSelector": app("tools"), "podSelector": app("db") }]), &[]),
        (json!([{ "ipBlock": block }]), &[WEB, OUTSIDE]),
        (json!([{ "ipBlock": block }, { "podSelector": {} }]), &[WEB, REMOTE_WEB, OUTSIDE]),
        (json!([{ "ipBlock": { "cidr": "::/0" } }]), &[]),
        (json!([{}]), &[]),
    ] {
        let rules = rules(&[ingress(&json!([{ "from": from }]))]);
        let allowed = sources.into_iter().filter(|source| allows(&rules, source, DB, Tcp, 1));
        assert_eq!(Vec::from_iter(allowed), expected, "{from}");
        assert!(allows(&rules, DB, WEB, Udp, 1), "only the ingress of db is isolated");
    }
}

#[test]
fn ports_have_protocols_ranges_and_names() {
    let probes = [(Tcp, 5432), (Tcp, 65535), (Udp, 5432), (Udp, 53), (Sctp, 9)];
    for (ports, expected) in [
        (json!([]), &probes[..]),
        (json!([{ "port": "main" }]), &probes[..1]),
        (json!([{ "port": "main", "protocol": "UDP" }, { "port": "other" }]), &[]),
        (json!([{ "protocol": "TCP" }, { "protocol": "UDP" }]), &probes[..4]),
        (json!([{ "protocol": "UDP", "port": 53, "endPort": 5431 }]), &[(Udp, 53)]),
        (json!([{ "protocol": "SCTP", "port": 9 }]), &[(Sctp, 9)]),
    ] {
        let rules = rules(&[ingress(&json!([{ "ports": ports }]))]);
        let allowed = probes.into_iter().filter(|it| allows(&rules, WEB, DB, it.0, it.1));
        assert_eq!(Vec::from_iter(allowed), expected, "{ports}");
    }
}

#[test]
fn a_name_in_an_egress_rule_is_that_of_each_receiver() {
    let egress = json!([{ "ports": [{ "port": "main" }] }]);
    let rules = rules(&[json!({ "podSelector": {}, "policyTypes": ["Egress"], "egress": egress })]);
    assert!(allows(&rules, WEB, DB, Tcp, 5432) && allows(&rules, WEB, MONITOR, Tcp, 9090));
    assert!(!allows(&rules, WEB, DB, Tcp, 80) && !allows(&rules, WEB, OUTSIDE, Tcp, 80));
}

#[test]
fn a_new_pod_is_closed_until_it_is_known_and_never_has_the_rules_of_its_predecessor() {
    let deny = [ingress(&json!([]))];
    let mut new = pod("shop", "db", "10.42.0.9", 5432);
    new["status"] = json!({});
    let known = [pods(), vec![new]].concat();
    assert!(!allows(&rules(&deny), "10.42.0.9", OUTSIDE, Tcp, 1));
    // The status of web still has the address.
    let sandboxes = [(WEB, "10.42.0.9")];
    for pods in [pods(), known.clone()] {
        assert!(!allows(&rules_with(&deny, &pods, &sandboxes), OUTSIDE, WEB, Tcp, 1));
    }
    assert!(allows(&rules_with(&deny, &known, &sandboxes), WEB, OUTSIDE, Tcp, 1));
}

#[test]
fn a_pod_in_the_hosts_network_is_no_peer() {
    let mut pods = pods();
    pods[2]["spec"]["hostNetwork"] = true.into();
    let rules = rules_with(&[ingress(&json!([{ "from": [{ "podSelector": {} }] }]))], &pods, &[]);
    assert!(!allows(&rules, REMOTE_WEB, DB, Tcp, 1));
}

#[test]
fn the_number_of_rules_does_not_grow_with_the_policies() {
    let lines = |count: u16| {
        let rule = |port| json!([{ "from": [{ "podSelector": app("web") }], "ports": [{ "port": 2 * port }] }]);
        let rules = rules(&Vec::from_iter((1..=count).map(|port| ingress(&rule(port)))));
        assert!(allows(&rules, WEB, DB, Tcp, 2 * count) && !allows(&rules, WEB, DB, Tcp, 3));
        Table::new(Some(&rules)).script.lines().count()
    };
    assert_eq!(lines(1000), lines(10));
}
