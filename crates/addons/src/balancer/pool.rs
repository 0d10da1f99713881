//! Gives each Service an address of `service_addresses`, and that address to a node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::Orders;
use super::objects::Outcome;
use super::plan::{Applicant, Assignment, Host, PortOwners};
use crate::Settings;

/// The number of retired addresses that a Node remembers, which bounds its annotation.
const RETIRED_MAX: usize = 1024;

struct Pool<'a, 's> {
    settings: &'s Settings,
    /// The addresses of the nodes themselves.
    reserved: BTreeSet<Ipv4Addr>,
    /// The addresses that Services have had. They are the last to be given to another.
    former: BTreeSet<Ipv4Addr>,
    /// The namespace that has each address.
    users: BTreeMap<Ipv4Addr, &'a str>,
    owners: PortOwners<'a>,
}

pub(super) fn assign<'a>(
    mut applicants: Vec<Applicant<'a>>,
    hosts: &[Host<'_>],
    owners: PortOwners<'a>,
    settings: &Settings,
) -> Assignment<'a> {
    let reserved = hosts.iter().map(|host| host.address).chain(settings.virtual_ip).collect();
    let before = Vec::from_iter(hosts.iter().map(|host| host.node.message::<Orders>()));
    // A held address does not count, because the status that has just got it may not have arrived yet.
    let former = before.iter().flat_map(|orders| &orders.retired).copied().collect();
    let mut pool = Pool { settings, reserved, former, users: BTreeMap::new(), owners };
    applicants.sort_by_cached_key(|applicant| {
        let service = applicant.service;
        let is_new = pool.current(applicant).is_none();
        let is_indifferent =
            (service.spec.requested.is_empty(), service.remembered_address().is_none());
        (is_new, !service.is_settled(), is_indifferent, service.metadata.creation_timestamp.clone())
    });
    let (mut outcomes, mut orders) = (Vec::new(), BTreeMap::<String, Orders>::new());
    for applicant in &applicants {
        let address = match pool.choose(applicant) {
            Ok(address) => address,
            Err(reason) => {
                outcomes.push((applicant.key, Outcome::Refused(reason)));
                continue;
            }
        };
        pool.owners.take(applicant.key, applicant.service, address);
        outcomes.push((applicant.key, Outcome::Own(address, applicant.service.ports())));
        if pool.users.insert(address, &applicant.key.namespace).is_some() {
            continue;
        }
        // A move breaks connections, so an address stays unless another node is better in one of the first respects.
        let holder = hosts.iter().zip(&before).filter(|(host, _)| can_hold(host, address));
        let holder = holder.min_by_key(|(host, before)| {
            let count = orders.get(host.name).map_or(0, |orders| orders.hold.len());
            let state = (host.is_silent, !host.node.is_ready(), !applicant.is_served_by(host));
            (state, host.node.is_cordoned(), !before.hold.contains(&address), count)
        });
        if let Some((host, _)) = holder {
            orders.entry(host.name.to_owned()).or_default().hold.insert(address);
        }
    }
    for (host, before) in hosts.iter().zip(&before) {
        let unused = before.hold.union(&before.retired).copied();
        let unused =
            unused.filter(|address| pool.offers(*address) && !pool.users.contains_key(address));
        orders.entry(host.name.to_owned()).or_default().retired =
            unused.take(RETIRED_MAX).collect();
    }
    (outcomes, orders)
}

fn can_hold(host: &Host<'_>, address: Ipv4Addr) -> bool {
    let mut subnets = host.report.subnets.iter().filter_map(|text| text.parse::<Ipv4Net>().ok());
    !host.is_excluded && subnets.any(|subnet| subnet.contains(&address))
}

impl Pool<'_, '_> {
    fn offers(&self, address: Ipv4Addr) -> bool {
        !self.reserved.contains(&address)
            && self.settings.service_addresses.iter().any(|range| range.contains(address))
    }

    /// Returns the address that `applicant` has, if it still wants that.
    fn current(&self, applicant: &Applicant<'_>) -> Option<Ipv4Addr> {
        let requested = &applicant.service.spec.requested;
        let mut addresses = applicant.service.addresses().into_iter();
        addresses
            .find(|it| self.offers(*it) && (requested.is_empty() || *requested == it.to_string()))
    }

    /// Services of one namespace can share an address, for example for TCP and UDP.
    fn obstacle(&self, applicant: &Applicant<'_>, address: Ipv4Addr) -> Option<String> {
        let other = self.users.get(&address).filter(|user| **user != applicant.key.namespace);
        let other =
            other.map(|namespace| format!("a Service in the namespace {namespace} has {address}"));
        other.or_else(|| self.owners.conflict(applicant, address))
    }

    /// Takes free addresses from the end, which leaves the first ones to Services that ask for them later.
    fn choose(&self, applicant: &Applicant<'_>) -> Result<Ipv4Addr, String> {
        let requested = &applicant.service.spec.requested;
        if !requested.is_empty() {
            let address = requested.parse().ok().filter(|address| self.offers(*address));
            let address = address.ok_or_else(|| {
                format!(
                    "`loadBalancerIP` {requested} is not in `service_addresses` of the inventory"
                )
            })?;
            let obstacle = self.obstacle(applicant, address);
            return obstacle
                .map_or(Ok(address), |it| Err(format!("{it}; choose another `loadBalancerIP`")));
        }
        let all = self.settings.service_addresses.iter().flat_map(|it| it.first..=it.last).rev();
        let all =
            all.filter(|address| !self.former.contains(address)).chain(self.former.iter().copied());
        let unused = (applicant.service.remembered_address().into_iter().chain(all))
            .filter(|address| !self.users.contains_key(address) && self.offers(*address));
        let mut candidates = self.current(applicant).into_iter().chain(unused);
        candidates.find(|address| self.obstacle(applicant, *address).is_none()).ok_or_else(|| {
            "no address is free; add some to `service_addresses` in the inventory".to_owned()
        })
    }
}
