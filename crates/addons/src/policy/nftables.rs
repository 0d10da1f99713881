//! Writes a rule set as one table of nftables, and keeps that in the kernel.
//!
//! The first packet of a connection takes three lookups in each direction, however many policies there are: its pod leads
//! to a filter, its peer to a list of ports, and its port to a verdict. The script contains only numbers, and no name
//! from the cluster.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use super::BRIDGE;
use super::objects::Protocol;
use super::ranges::{Range, Ranges};
use super::rules::{Filter, Ruleset, port_range};
use crate::program;

/// The family and the name, also in `killall.sh.j2`.
const TABLE: &str = "inet k3sup_policies";

/// The table that the node wants, or its absence.
pub(super) struct Table {
    /// One transaction that replaces whatever is there.
    pub(super) script: String,
    /// The name of an empty chain, by which this table differs from a copy that a firewall has saved.
    mark: Option<String>,
    is_installed: bool,
}

impl Table {
    pub(super) fn new(ruleset: Option<&Ruleset>) -> Self {
        let chains = chains(ruleset.unwrap_or(&Ruleset::default())).join("\n");
        let mark = format!("version_{:08x}", crc32c::crc32c(chains.as_bytes()));
        let delete = format!("table {TABLE}\ndelete table {TABLE}\n");
        let mut script = format!("{delete}table {TABLE} {{\nchain {mark} {{\n}}\n{chains}\n}}\n");
        // The table never takes effect then, but shows whether this host could enforce a policy.
        if ruleset.is_none() {
            script += &delete;
        }
        Self { script, mark: ruleset.map(|_| mark), is_installed: false }
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.script == other.script
    }

    pub(super) async fn install(&self) -> io::Result<()> {
        program::run("nft", &["--file", "-"], &self.script).await.map(drop)
    }

    /// Installs the table, unless it is in the kernel.
    pub(super) async fn ensure(&mut self) -> io::Result<()> {
        if let Some(mark) = self.mark.as_ref().filter(|_| self.is_installed)
            && program::run("nft", &[&format!("list chain {TABLE} {mark}")], "").await.is_err()
        {
            tracing::warn!("addons: restoring the rules of the network policies");
            self.is_installed = false;
        }
        if !self.is_installed {
            self.install().await?;
            self.is_installed = true;
        }
        Ok(())
    }
}

/// Returns each chain after those that it refers to.
fn chains(ruleset: &Ruleset) -> Vec<String> {
    let all_ports = ruleset.filters.iter().flatten().map(|(_, ports)| ports);
    let mut port_chains = BTreeMap::new();
    for ports in all_ports.filter(|ports| !ports.is_everything()) {
        let name = format!("ports_{}", port_chains.len());
        port_chains.entry(ports).or_insert(name);
    }
    let mut chains =
        Vec::from_iter(port_chains.iter().map(|(ports, name)| ports_chain(name, ports)));
    // A pod always reaches itself, also through its Service.
    let own = ruleset.egress.keys().map(|address| format!("{address} . {address}"));
    for (name, pods, pod_field, peer_field, first) in [
        (
            "egress",
            &ruleset.egress,
            "saddr",
            "daddr",
            lookup("ip saddr . ip daddr", own, " accept"),
        ),
        ("ingress", &ruleset.ingress, "daddr", "saddr", None),
    ] {
        let used =
            pods.values().flatten().filter_map(|index| Some((index, ruleset.filters.get(*index)?)));
        for (index, filter) in BTreeMap::from_iter(used) {
            let rule = peers_rule(peer_field, filter, &port_chains);
            chains.push(closed_chain(&format!("filter_{index}"), rule));
        }
        let verdicts = pods.iter().map(|(address, filter)| match filter {
            Some(index) => format!("{address} : goto filter_{index}"),
            None => format!("{address} : return"),
        });
        let rule = lookup(&format!("ip {pod_field} vmap"), verdicts, "");
        chains.push(closed_chain(name, first.into_iter().chain(rule)));
    }
    // What the host itself sends, such as the kubelet's probes, passes neither hook. The forward hook sees packets after
    // kube-proxy has replaced the address of a Service, and also those between two pods on the bridge.
    let (from_pod, to_pod) =
        (format!("iifname \"{BRIDGE}\" jump egress"), format!("oifname \"{BRIDGE}\" jump ingress"));
    for (hook, rules) in [("input", from_pod.clone()), ("forward", format!("{from_pod}\n{to_pod}"))]
    {
        chains.push(format!(
            "chain {hook} {{\ntype filter hook {hook} priority -5; policy accept;\nct state established,related accept\n{rules}\n}}"
        ));
    }
    chains
}

/// Returns a chain that drops what its `rules` do not pass.
fn closed_chain(name: &str, rules: impl IntoIterator<Item = String>) -> String {
    let rules = String::from_iter(rules.into_iter().map(|rule| rule + "\n"));
    format!("chain {name} {{\n{rules}drop\n}}")
}

/// Returns a rule that looks `key` up among `elements`. nftables has no empty set.
fn lookup(key: &str, elements: impl Iterator<Item = String>, action: &str) -> Option<String> {
    let elements = Vec::from_iter(elements);
    (!elements.is_empty()).then(|| format!("{key} {{ {} }}{action}", elements.join(", ")))
}

fn peers_rule(field: &str, filter: &Filter, ports: &BTreeMap<&Ranges, String>) -> Option<String> {
    let verdict =
        |allowed| ports.get(allowed).map_or("return".to_owned(), |it| format!("goto {it}"));
    if let [(Ranges::EVERYTHING, allowed)] = filter.as_slice() {
        return Some(verdict(allowed));
    }
    let element = |(peers, allowed): (Range, _)| {
        format!("{} : {}", span(peers, Ipv4Addr::from), verdict(allowed))
    };
    let elements = filter.iter().map(|(peers, allowed)| element((*peers, allowed)));
    lookup(&format!("ip {field} vmap"), elements, "")
}

fn ports_chain(name: &str, ports: &Ranges) -> String {
    let protocols = [(Protocol::Tcp, "tcp"), (Protocol::Udp, "udp"), (Protocol::Sctp, "sctp")];
    let rules = protocols.into_iter().filter_map(|(protocol, keyword)| {
        let (base, last) = port_range(protocol, 0, u16::MAX);
        let own = ports.iter().filter(|range| (base..=last).contains(&range.0));
        let elements = own.map(|range| span(range, |number| number - base));
        lookup(&format!("{keyword} dport"), elements, " return")
    });
    closed_chain(name, rules)
}

fn span<T: std::fmt::Display>((first, last): Range, value: impl Fn(u32) -> T) -> String {
    if first == last {
        value(first).to_string()
    } else {
        format!("{}-{}", value(first), value(last))
    }
}
