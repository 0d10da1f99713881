//! Decides which Service gets which address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use k3sup_rs_kube::mirror::{Key, Objects};

use super::objects::{EndpointSlice, Outcome, Port, Service};
use super::{Offer, Orders, Report, pool, shared};
use crate::events::Warning;
use crate::nodes::Node;
use crate::{Deployment, is_installed};

/// Load balancers that are recognised before they have assigned an address.
const OTHER_BALANCERS: [&str; 5] =
    ["metallb", "purelb", "openelb", "loxilb", "kube-vip-cloud-provider"];

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub(super) struct Cluster<'a> {
    pub(super) services: &'a Objects<Service>,
    pub(super) slices: &'a Objects<EndpointSlice>,
    pub(super) nodes: &'a Objects<Node>,
    pub(super) deployments: &'a Objects<Deployment>,
    /// The addresses of the nodes that do not respond.
    pub(super) silent: &'a BTreeSet<Ipv4Addr>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The outcomes that their Services do not show yet.
    pub(super) changes: BTreeMap<Key, Outcome>,
    /// The orders by node.
    pub(super) orders: BTreeMap<String, Orders>,
    pub(super) warnings: BTreeSet<Warning>,
}

/// A Service that wants an address.
pub(super) struct Applicant<'a> {
    pub(super) key: &'a Key,
    pub(super) service: &'a Service,
    /// The nodes with its ready pods, if no other node may take its traffic.
    pub(super) local_nodes: Option<BTreeSet<&'a str>>,
}

impl Applicant<'_> {
    pub(super) fn is_served_by(&self, host: &Host<'_>) -> bool {
        self.local_nodes.as_ref().is_none_or(|nodes| nodes.contains(host.name))
    }
}

pub(super) struct Host<'a> {
    pub(super) name: &'a str,
    pub(super) node: &'a Node,
    pub(super) address: Ipv4Addr,
    pub(super) report: Report,
    pub(super) is_excluded: bool,
    pub(super) is_silent: bool,
}

/// The Services that have a port at an address. Without an address, that is a node port.
#[derive(Default)]
pub(super) struct PortOwners<'a>(BTreeMap<(Option<Ipv4Addr>, Port), &'a Key>);

impl<'a> PortOwners<'a> {
    fn new(services: &'a Objects<Service>) -> Self {
        let mut owners = Self::default();
        for (key, service) in services {
            owners.0.extend(service.node_ports().map(|port| ((None, port), key)));
            for address in service.spec.external_ips.iter().filter_map(|text| text.parse().ok()) {
                owners.take(key, service, address);
            }
        }
        owners
    }

    pub(super) fn take(&mut self, key: &'a Key, service: &Service, address: Ipv4Addr) {
        self.0.extend(service.ports().into_iter().map(|port| ((Some(address), port), key)));
    }

    /// Describes a port of `applicant` that another Service has at `address`.
    pub(super) fn conflict(&self, applicant: &Applicant<'_>, address: Ipv4Addr) -> Option<String> {
        applicant.service.ports().into_iter().find_map(|port| {
            let mut owners =
                [Some(address), None].into_iter().filter_map(|at| self.0.get(&(at, port)));
            let Key { namespace, name } = owners.find(|owner| **owner != applicant.key)?;
            Some(format!("the Service {namespace}/{name} has the port {port} at {address}"))
        })
    }
}

/// The outcomes, without those of Services that stay as they are until a node has reported, and the orders.
pub(super) type Assignment<'a> = (Vec<(&'a Key, Outcome)>, BTreeMap<String, Orders>);

pub(super) fn plan(cluster: &Cluster<'_>, offer: &Offer<'_>) -> Plan {
    let pool = &offer.settings.service_addresses;
    let wanting = || cluster.services.iter().filter(|(_, service)| service.wants_address());
    // With a pool, the user has chosen this add-on, and the addresses of a former load balancer are taken over.
    let is_replaced = is_installed(cluster.deployments, &OTHER_BALANCERS)
        || (pool.is_empty() && wanting().any(|(_, service)| service.has_foreign_address()));
    let is_active = offer.is_enabled && !is_replaced;
    let applicants = wanting().filter(|_| is_active);
    let applicants = applicants.map(|(key, service)| applicant(cluster, key, service)).collect();
    let (hosts, owners) = (hosts(cluster), PortOwners::new(cluster.services));
    let (mut outcomes, orders) = if pool.is_empty() {
        shared::assign(applicants, &hosts, owners, offer)
    } else {
        pool::assign(applicants, &hosts, owners, offer.settings)
    };
    let others = cluster.services.iter().filter(|(_, it)| !(is_active && it.wants_address()));
    outcomes.extend(others.map(|(key, _)| (key, Outcome::Withdrawn)));
    let mut plan = Plan { orders, ..Plan::default() };
    for (key, outcome) in outcomes {
        let Some(service) = cluster.services.get(key) else { continue };
        if let Some((reason, message)) = complaint(service, &outcome) {
            let (object, uid) = (key.clone(), service.metadata.uid.clone());
            plan.warnings.insert(Warning { kind: "Service", object, uid, reason, message });
        }
        if !outcome.is_recorded_in(service) {
            plan.changes.insert(key.clone(), outcome);
        }
    }
    plan
}

/// Returns the reason and the message of an Event.
fn complaint(service: &Service, outcome: &Outcome) -> Option<(&'static str, String)> {
    match (outcome, service.remembered_address()) {
        (Outcome::Refused(message), _) => Some(("NoAddress", message.clone())),
        (Outcome::Own(new, _), Some(old)) if *new != old && service.spec.requested.is_empty() => {
            Some((
                "AddressChanged",
                format!("it gets {new}, because its address {old} is no longer available"),
            ))
        }
        _ => None,
    }
}

fn applicant<'a>(cluster: &Cluster<'a>, key: &'a Key, service: &'a Service) -> Applicant<'a> {
    let local_nodes = service.is_local().then(|| {
        let slices = cluster.slices.iter().filter(|(other, _)| other.namespace == key.namespace);
        let own = slices.map(|(_, slice)| slice).filter(|slice| slice.service() == key.name);
        own.flat_map(EndpointSlice::nodes).collect()
    });
    Applicant { key, service, local_nodes }
}

fn hosts<'a>(cluster: &Cluster<'a>) -> Vec<Host<'a>> {
    let host = |(key, node): (&'a Key, &'a Node)| {
        let address = node.address()?;
        Some(Host {
            name: &key.name,
            node,
            address,
            report: node.message(),
            is_excluded: node.label(EXCLUDED).is_some(),
            is_silent: cluster.silent.contains(&address),
        })
    };
    cluster.nodes.iter().filter_map(host).collect()
}
