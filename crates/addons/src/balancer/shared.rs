//! Lets Services share the addresses of the nodes, or the virtual IP, port by port.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::objects::{Outcome, Port};
use super::plan::{Applicant, Assignment, Host, PortOwners};
use super::{Offer, Orders};
use crate::policy::Protocol;

const REMEDY: &str = "choose another port, or set `service_addresses` in the inventory";

/// An address, and the hosts that may receive its traffic.
type Candidate<'h> = (Ipv4Addr, Vec<&'h Host<'h>>);

pub(super) fn assign<'a>(
    mut applicants: Vec<Applicant<'a>>,
    hosts: &[Host<'_>],
    mut owners: PortOwners<'a>,
    offer: &Offer<'_>,
) -> Assignment<'a> {
    // An edit of one Service never takes a port from another.
    applicants
        .sort_by_key(|it| (!it.service.is_settled(), &it.service.metadata.creation_timestamp));
    let check: BTreeSet<Port> = applicants.iter().flat_map(|it| it.service.ports()).collect();
    let orders = |host: &Host<'_>| {
        (host.name.to_owned(), Orders { check: check.clone(), ..Orders::default() })
    };
    let mut outcomes = Vec::new();
    for applicant in &applicants {
        let outcome = decide(applicant, &candidates(applicant, hosts, offer), &owners, offer);
        let addresses = match &outcome {
            Some(Outcome::Shared(addresses, _)) => addresses.clone(),
            Some(_) => Vec::new(),
            None => applicant.service.addresses(),
        };
        for address in addresses {
            owners.take(applicant.key, applicant.service, address);
        }
        outcomes.extend(outcome.map(|outcome| (applicant.key, outcome)));
    }
    (outcomes, hosts.iter().map(orders).collect())
}

/// The virtual IP follows the API and not the pods, so it does not suit a local traffic policy.
fn candidates<'h>(
    applicant: &Applicant<'_>,
    hosts: &'h [Host<'h>],
    offer: &Offer<'_>,
) -> Vec<Candidate<'h>> {
    let ready = hosts.iter().filter(|host| host.node.is_ready());
    if let Some(address) = offer.settings.virtual_ip.filter(|_| !applicant.service.is_local()) {
        return vec![(address, ready.filter(|host| host.report.is_server).collect())];
    }
    let serving = ready.filter(|host| !host.is_excluded && applicant.is_served_by(host));
    serving.map(|host| (host.address, vec![host])).collect()
}

/// Returns `None` if the Service stays as it is, because no node can take it or the nodes have yet to report.
fn decide(
    applicant: &Applicant<'_>,
    candidates: &[Candidate<'_>],
    owners: &PortOwners<'_>,
    offer: &Offer<'_>,
) -> Option<Outcome> {
    let (service, ports) = (applicant.service, applicant.service.ports());
    if offer.settings.has_ipvs {
        let reason = "in kube-proxy's IPVS mode, it would cut the nodes off from each other; set `service_addresses` in the inventory";
        return Some(Outcome::Refused(reason.to_owned()));
    }
    let is_reserved =
        |it: &&Port| it.protocol == Protocol::Tcp && offer.reserved_ports.contains(&it.port);
    if let Some(port) = ports.iter().find(is_reserved) {
        return Some(Outcome::Refused(format!(
            "the nodes need the port {port} themselves; {REMEDY}"
        )));
    }
    let requested = &service.spec.requested;
    let is_wanted =
        |(address, _): &&Candidate<'_>| requested.is_empty() || *requested == address.to_string();
    let (mut addresses, mut conflicts, current) = (Vec::new(), Vec::new(), service.addresses());
    for (address, hosts) in candidates.iter().filter(is_wanted) {
        let on_host = hosts.iter().find_map(|host| {
            let port = host.report.busy.intersection(&ports).next()?;
            Some(format!("a program or a pod on {} has the port {port}", host.name))
        });
        let is_free =
            !hosts.is_empty() && hosts.iter().all(|host| host.report.free.is_superset(&ports));
        match owners.conflict(applicant, *address).or(on_host) {
            Some(conflict) => conflicts.push(conflict),
            None if is_free || current.contains(address) => addresses.push(*address),
            None => {}
        }
    }
    if !addresses.is_empty() {
        addresses.sort_unstable();
        return Some(Outcome::Shared(addresses, ports));
    }
    let unknown = (!candidates.is_empty() && !candidates.iter().any(|it| is_wanted(&it))).then(|| {
        format!("no node offers `loadBalancerIP` {requested}; remove it, or add it to `service_addresses` in the inventory")
    });
    conflicts
        .first()
        .map(|conflict| format!("{conflict}; {REMEDY}"))
        .or(unknown)
        .map(Outcome::Refused)
}
