//! Turns policies and pods into the rules of one node.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use k3sup_rs_kube::mirror::{Key, Objects};

use super::objects::{
    Direction, IpBlock, Namespace, Peer, Pod, Policy, PortValue, Protocol, Rule, RulePort,
};
use super::ranges::{Range, Ranges, flatten};

/// What an isolated pod may exchange: disjoint ranges of peers, each with its [`port_range`]s.
pub(super) type Filter = Vec<(Range, Ranges)>;

/// The rules of one node. An address that they lack gets no traffic.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ruleset {
    /// For the address of each pod, its index in `filters`, if it is isolated.
    pub(super) ingress: BTreeMap<Ipv4Addr, Option<usize>>,
    pub(super) egress: BTreeMap<Ipv4Addr, Option<usize>>,
    /// Replicas share one.
    pub(super) filters: Vec<Filter>,
}

pub(super) struct Cluster<'a> {
    pub(super) policies: &'a Objects<Policy>,
    pub(super) pods: &'a Objects<Pod>,
    pub(super) namespaces: &'a Objects<Namespace>,
}

/// Numbers the ports of all protocols in one space, with a gap between the protocols.
pub(super) fn port_range(protocol: Protocol, first: u16, last: u16) -> Range {
    let base = (protocol as u32) << 17;
    (base + u32::from(first), base + u32::from(last))
}

impl Ruleset {
    /// Returns the rules of `node`, whose `sandboxes` have these addresses and pod UIDs.
    pub(super) fn new(
        cluster: &Cluster<'_>,
        node: &str,
        sandboxes: &BTreeMap<Ipv4Addr, String>,
    ) -> Self {
        let resolver = Resolver::new(cluster, node, sandboxes);
        let mut ruleset = Self::default();
        for direction in [Direction::Ingress, Direction::Egress] {
            let mut known = BTreeMap::new();
            for (namespace, address, pod) in resolver.pods_on(node) {
                let policies = Vec::from_iter(resolver.isolating(namespace, pod, direction));
                let names = Vec::from_iter(policies.iter().map(|(key, _)| *key));
                let rules = policies.iter().flat_map(|(_, policy)| policy.spec.rules(direction));
                let filter = (!policies.is_empty()).then(|| {
                    *known.entry((names, Vec::from_iter(pod.ports()))).or_insert_with(|| {
                        let grants = |rule| resolver.grants(namespace, pod, direction, rule);
                        ruleset.filters.push(flatten(rules.flat_map(grants)));
                        ruleset.filters.len() - 1
                    })
                });
                match direction {
                    Direction::Ingress => ruleset.ingress.insert(address, filter),
                    Direction::Egress => ruleset.egress.insert(address, filter),
                };
            }
        }
        ruleset
    }
}

/// Resolves selectors and names.
struct Resolver<'a> {
    cluster: &'a Cluster<'a>,
    /// The pods with an address of their own, by namespace.
    pods: BTreeMap<&'a str, Vec<(Ipv4Addr, &'a Pod)>>,
}

impl<'a> Resolver<'a> {
    /// A pod's status has its address only a second after it has started, and may have that of an earlier sandbox. So
    /// what the node knows itself comes first.
    fn new(cluster: &'a Cluster<'a>, node: &str, sandboxes: &BTreeMap<Ipv4Addr, String>) -> Self {
        let mut by_uid = HashMap::<&str, Vec<Ipv4Addr>>::new();
        for (address, uid) in sandboxes {
            by_uid.entry(uid).or_default().push(*address);
        }
        let mut pods = BTreeMap::<&str, Vec<_>>::new();
        for (key, pod) in cluster.pods.iter().filter(|(_, pod)| !pod.spec.host_network) {
            let own = by_uid.get(pod.sandbox_uid()).filter(|_| pod.spec.node_name == node);
            let reported = pod.status.address.parse().ok().filter(|it| !sandboxes.contains_key(it));
            let addresses = own.cloned().unwrap_or_else(|| Vec::from_iter(reported));
            let entries = addresses.into_iter().map(|address| (address, pod));
            pods.entry(&key.namespace).or_default().extend(entries);
        }
        Self { cluster, pods }
    }

    fn all_pods(&self) -> impl Iterator<Item = (&'a str, Ipv4Addr, &'a Pod)> {
        self.pods.iter().flat_map(|(namespace, pods)| {
            pods.iter().map(move |(address, pod)| (*namespace, *address, *pod))
        })
    }

    fn pods_on(&self, node: &str) -> impl Iterator<Item = (&'a str, Ipv4Addr, &'a Pod)> {
        self.all_pods().filter(move |(.., pod)| pod.spec.node_name == node)
    }

    /// Returns the policies that isolate `pod`.
    fn isolating(
        &self,
        namespace: &str,
        pod: &Pod,
        direction: Direction,
    ) -> impl Iterator<Item = (&'a Key, &'a Policy)> {
        let first = Key { namespace: namespace.to_owned(), name: String::new() };
        let later = self.cluster.policies.range(first..);
        later.take_while(move |(key, _)| key.namespace == namespace).filter(move |(_, policy)| {
            policy.spec.policy_types.contains(&direction)
                && policy.spec.pod_selector.matches(&pod.metadata.labels)
        })
    }

    /// Returns the peers and ports that a `rule` for `pod` allows. The name of a port is always the receiver's.
    fn grants(
        &self,
        namespace: &str,
        pod: &Pod,
        direction: Direction,
        rule: &Rule,
    ) -> Vec<(Ranges, Ranges)> {
        let peers: Ranges = match rule.peers.as_slice() {
            [] => Ranges::from_iter([Ranges::EVERYTHING]),
            peers => peers.iter().flat_map(|peer| self.addresses(namespace, peer)).collect(),
        };
        if direction == Direction::Ingress {
            return vec![(peers, ports(rule, Some(pod)))];
        }
        let has_names = rule.ports.iter().any(|it| matches!(it.port, Some(PortValue::Name(_))));
        let receivers = self.all_pods().take_while(|_| has_names);
        let receivers = receivers.filter(|(_, address, _)| peers.contains(address.to_bits()));
        let mut grants = Vec::from_iter(receivers.map(|(_, address, receiver)| {
            (Ranges::from_iter([single(address)]), ports(rule, Some(receiver)))
        }));
        grants.push((peers, ports(rule, None)));
        grants
    }

    /// Returns the addresses of a `peer` in a policy of the namespace `home`.
    fn addresses(&self, home: &str, peer: &Peer) -> Vec<Range> {
        if let Some(block) = &peer.ip_block {
            return block_ranges(block).unwrap_or_default();
        }
        let namespaces = match (&peer.namespace_selector, &peer.pod_selector) {
            (Some(selector), _) => {
                let all = self.cluster.namespaces.iter();
                let selected = all.filter(|(_, other)| selector.matches(&other.metadata.labels));
                selected.map(|(key, _)| key.name.as_str()).collect()
            }
            (None, Some(_)) => vec![home],
            // A kind of peer that a later version of Kubernetes has added.
            (None, None) => Vec::new(),
        };
        let pods = namespaces.into_iter().filter_map(|name| self.pods.get(name)).flatten();
        let is_selected = |pod: &Pod| {
            peer.pod_selector.as_ref().is_none_or(|selector| selector.matches(&pod.metadata.labels))
        };
        pods.filter(|(_, pod)| is_selected(pod)).map(|(address, _)| single(*address)).collect()
    }
}

fn single(address: Ipv4Addr) -> Range {
    (address.to_bits(), address.to_bits())
}

/// Returns `None` for IPv6, which the pod network lacks.
fn block_ranges(block: &IpBlock) -> Option<Vec<Range>> {
    let range = |cidr: &String| {
        let network = cidr.parse::<Ipv4Net>().ok()?;
        Some((network.network().to_bits(), network.broadcast().to_bits()))
    };
    let exceptions: Ranges = block.except.iter().map(range).collect::<Option<_>>()?;
    Some(exceptions.gaps_in(range(&block.cidr)?))
}

/// Returns the ports of `rule`, with the names that the `receiver` has.
fn ports(rule: &Rule, receiver: Option<&Pod>) -> Ranges {
    if rule.ports.is_empty() {
        return Ranges::from_iter([Ranges::EVERYTHING]);
    }
    let resolve = |RulePort { protocol, port, end_port }: &RulePort| match port {
        None => vec![port_range(*protocol, 0, u16::MAX)],
        Some(PortValue::Number(first)) => {
            vec![port_range(*protocol, *first, end_port.unwrap_or(*first))]
        }
        Some(PortValue::Name(name)) => (receiver.into_iter().flat_map(Pod::ports))
            .filter(|port| port.name == *name && port.protocol == *protocol)
            .map(|port| port_range(*protocol, port.number, port.number))
            .collect(),
    };
    rule.ports.iter().flat_map(resolve).collect()
}
