//! Finds the discrepancies: first about each host's cluster, then about its node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k3sup_rs_cluster::addresses::address_of_url;
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_cluster::split_brain::best_view;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::installed_node::first_address;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::{ClusterView, MemberView};

use super::{ClusterIdentity, Comparison, Discrepancy, DiscrepancyKind, Evidence, HostEvidence};

/// Returns at most one discrepancy for each host, followed by those about the cluster.
pub(in crate::envelope) fn compare(evidence: &Evidence<'_>) -> Comparison {
    let clusters = evidence.recorded_clusters();
    let is_named = |it: &&ClusterIdentity| evidence.cluster_name.is_none_or(|name| it.name == name);
    let named = clusters.iter().copied().find(is_named);
    if let ([only], None, Some(name)) = (clusters.as_slice(), named, evidence.cluster_name) {
        let discrepancies = evidence.judge(Some(only));
        let has_server = evidence.servers().any(|host| host.record.is_some());
        let differs =
            |it: &Discrepancy| it.kind.is_conflict() || it.kind == DiscrepancyKind::MissingServer;
        if has_server && !discrepancies.iter().any(differs) {
            let discrepancies =
                [vec![Discrepancy::renamed_cluster(&only.name, name)], discrepancies].concat();
            return Comparison { cluster: Some((*only).clone()), discrepancies };
        }
    }
    Comparison { cluster: named.cloned(), discrepancies: evidence.judge(named) }
}

/// The cluster's entry for a node.
#[derive(Clone, Copy)]
struct Listing {
    address: Option<IpAddr>,
    is_alive: bool,
    /// Only a member's `is_alive` is current: a node stays ready for a while after it has stopped.
    is_member: bool,
}

fn member_address(member: &MemberView) -> Option<IpAddr> {
    address_of_url(member.peer_urls.first()?)
}

fn listing(view: Option<&ClusterView>, node: &str) -> Option<Listing> {
    if let Some(member) = view?.members.iter().find(|it| node_of(&it.name) == node) {
        let address = member_address(member);
        return Some(Listing { address, is_alive: member.healthy, is_member: true });
    }
    let node = view?.nodes.iter().find(|it| it.name == node)?;
    let address = first_address(&node.internal_ip);
    Some(Listing { address, is_alive: node.ready, is_member: false })
}

impl HostEvidence<'_> {
    pub(in crate::envelope) fn is_empty(&self) -> bool {
        self.node.installed.is_none()
            && self.node.member.is_none()
            && self.installed_role.is_none()
            && self.view.is_none()
    }

    fn has_address(&self, address: IpAddr) -> bool {
        self.node.on_host.contains(&address) || self.node.desired == Some(address)
    }

    /// Returns the address at which the node of `listing` is running, unless it is this host's.
    fn other_address(&self, listing: Listing) -> Option<IpAddr> {
        listing.address.filter(|address| listing.is_alive && !self.has_address(*address))
    }
}

impl<'a> Evidence<'a> {
    fn servers(&self) -> impl Iterator<Item = &HostEvidence<'a>> {
        self.hosts.iter().filter(|host| host.role == Role::Server)
    }

    /// Returns each recorded cluster under its latest name, that with the most servers first.
    fn recorded_clusters(&self) -> Vec<&'a ClusterIdentity> {
        let mut by_id: BTreeMap<&str, (&ClusterIdentity, (usize, usize))> = BTreeMap::new();
        for record in self.hosts.iter().filter_map(|host| host.record) {
            let cluster = &record.cluster;
            let (latest, (servers, hosts)) = by_id.entry(&cluster.id).or_insert((cluster, (0, 0)));
            if cluster.renames > latest.renames {
                *latest = cluster;
            }
            *servers += usize::from(record.role == Role::Server);
            *hosts += 1;
        }
        let mut clusters: Vec<_> = by_id.into_values().collect();
        clusters.sort_by_key(|(_, counts)| std::cmp::Reverse(*counts));
        clusters.into_iter().map(|(cluster, _)| cluster).collect()
    }

    /// Returns the discrepancies on the assumption that the inventory describes `cluster`.
    fn judge(&self, cluster: Option<&ClusterIdentity>) -> Vec<Discrepancy> {
        let (mut discrepancies, mut own) = (Vec::new(), Vec::new());
        for host in &self.hosts {
            match self.cluster_discrepancy(host, cluster) {
                Some(discrepancy) => discrepancies.push(discrepancy),
                None => own.push(host),
            }
        }
        let view =
            best_view(own.iter().filter(|it| it.role == Role::Server).filter_map(|it| it.view));
        let mut holders: BTreeMap<&str, Vec<&HostEvidence<'_>>> = BTreeMap::new();
        for host in own.iter().filter(|host| host.role != Role::LoadBalancer) {
            holders.entry(self.actual_node(host)).or_default().push(host);
        }
        for host in &own {
            let holders = holders.get(self.actual_node(host)).map_or(&[][..], Vec::as_slice);
            discrepancies.extend(self.node_discrepancy(host, holders, view));
        }
        if let Some(view) = view.filter(|_| !discrepancies.iter().any(|it| it.kind.is_conflict())) {
            discrepancies.extend(self.missing_hosts(view));
        }
        discrepancies
    }

    fn cluster_discrepancy(
        &self,
        host: &HostEvidence<'_>,
        cluster: Option<&ClusterIdentity>,
    ) -> Option<Discrepancy> {
        let name = &host.node.host;
        let foreign = |kind, reason: &str| {
            Some(Discrepancy::foreign(kind, name, self.cluster_name_of(host), reason))
        };
        if let Some(record) = host.record.filter(|_| !self.belongs_to(host, cluster)) {
            let ClusterIdentity { id, name, .. } = &record.cluster;
            let (node, id) = (&record.node, id.get(..8).unwrap_or(id));
            let reason = format!("it is {node} of cluster {name} (ID {id})");
            return foreign(DiscrepancyKind::OtherCluster, &reason);
        }
        if let Some(record) = host.other_distribution.filter(|_| host.is_empty()) {
            return Some(Discrepancy::other_distribution(name, &record.cluster.name));
        }
        let view = host.view?;
        let (outside, voters) = self.voters_outside(view);
        let is_listed = |server: &HostEvidence<'_>| {
            view.members.iter().any(|member| self.holds_member(server, member))
        };
        // A partial inventory is harmless unless it has servers of its own.
        if outside.len() >= quorum(voters) && !self.servers().all(is_listed) {
            let outside = outside.join(", ");
            let reason = format!("most of its servers are not in the inventory: {outside}");
            return foreign(DiscrepancyKind::OtherMembers, &reason);
        }
        let has_no_server = self.servers().next().is_some()
            && self.servers().all(HostEvidence::is_empty)
            && !self.unobserved.iter().any(|it| it.is_server);
        if view.ready && has_no_server && host.role == Role::Agent {
            let reason = "it has a working server, and the inventory's servers are empty";
            return foreign(DiscrepancyKind::OtherServers, reason);
        }
        None
    }

    /// Returns the name of the host's cluster, which is the inventory's if the host has no record.
    pub(in crate::envelope) fn cluster_name_of<'h>(
        &'h self,
        host: &'h HostEvidence<'_>,
    ) -> &'h str {
        host.record.map(|it| it.cluster.name.as_str()).or(self.cluster_name).unwrap_or_default()
    }

    /// A cluster that was restored onto empty servers has a new ID, but the same name and CA.
    fn belongs_to(&self, host: &HostEvidence<'_>, cluster: Option<&ClusterIdentity>) -> bool {
        let Some((record, cluster)) = host.record.zip(cluster) else { return false };
        let confirms = |server: &HostEvidence<'_>| {
            let address = listing(server.view, &record.node).and_then(|it| it.address);
            server.record.is_some_and(|it| it.cluster.id == cluster.id)
                && ((host.ca_hash.is_some() && host.ca_hash == server.ca_hash)
                    || (host.node.ready != Some(true)
                        && address.is_some_and(|it| host.has_address(it))))
        };
        record.cluster.id == cluster.id
            || (record.cluster.name == cluster.name && self.servers().any(confirms))
    }

    /// Describes the healthy voters of `view` that are on no host of the inventory. Also returns the
    /// number of all voters.
    pub(in crate::envelope) fn voters_outside(&self, view: &ClusterView) -> (Vec<String>, usize) {
        let voters = || view.members.iter().filter(|member| member.voter);
        let is_outside = |member: &&MemberView| {
            member.healthy
                && !self.hosts.iter().any(|host| self.holds_member(host, member))
                && !self.is_unobserved(node_of(&member.name), member_address(member))
        };
        let describe = |member: &MemberView| match member_address(member) {
            Some(address) => format!("{} at {address}", node_of(&member.name)),
            None => node_of(&member.name).to_owned(),
        };
        (voters().filter(is_outside).map(describe).collect(), voters().count())
    }

    fn holds_member(&self, host: &HostEvidence<'_>, member: &MemberView) -> bool {
        host.node.member.as_ref() == Some(&member.name)
            || match member_address(member) {
                Some(address) => host.has_address(address),
                None => self.actual_node(host) == node_of(&member.name),
            }
    }

    fn is_unobserved(&self, node: &str, address: Option<IpAddr>) -> bool {
        let address = address.map(|it| it.to_string());
        self.unobserved.iter().any(|it| it.name == node || Some(&it.address) == address.as_ref())
    }

    /// Returns the name of the node that is on `host`, or the inventory's if nothing tells.
    fn actual_node<'h>(&self, host: &'h HostEvidence<'_>) -> &'h str {
        let wanted = host.node.node.as_str();
        let of_member = host.node.member.as_deref().map(node_of);
        let is_reliable =
            |name: &&str| *name == wanted || (self.members_have_node_names && !name.is_empty());
        let record = host.record.filter(|it| it.role != Role::LoadBalancer);
        // A configuration may have been copied from another host, so it comes last.
        (of_member.filter(is_reliable))
            .or(record.map(|record| record.node.as_str()))
            .or_else(|| host.node.installed.as_ref()?.name.as_deref())
            .unwrap_or(wanted)
    }

    /// `holders` are all hosts that have, or are to get, the same node as `host`.
    fn node_discrepancy(
        &self,
        host: &HostEvidence<'_>,
        holders: &[&HostEvidence<'_>],
        view: Option<&ClusterView>,
    ) -> Option<Discrepancy> {
        let (name, wanted, actual) = (&host.node.host, &host.node.node, self.actual_node(host));
        let changed_role = host.installed_role.filter(|role| *role != host.role);
        let changed_role =
            changed_role.map(|role| Discrepancy::changed_role(name, role, host.role));
        // A load balancer may share the machine of a node, under another name.
        if host.role == Role::LoadBalancer {
            return changed_role.filter(|_| host.record.is_some_and(|it| it.node == *name));
        }
        let listed = listing(view, actual);
        let elsewhere = listed.and_then(|listed| host.other_address(listed));
        if host.is_empty() {
            return match elsewhere {
                Some(address) => Some(Discrepancy::runs_elsewhere(name, address)),
                None => listed.map(|_| Discrepancy::reinstalled(name, host.role)),
            };
        }
        let claim = |holder: &HostEvidence<'_>| {
            let address = listed.and_then(|it| it.address);
            (address.is_some_and(|it| holder.has_address(it)), holder.node.node == actual)
        };
        // Two entries may also lead to one machine, which must never be erased as a clone.
        let is_original = |other: &&HostEvidence<'_>| {
            !other.is_empty()
                && other.node.on_host != host.node.on_host
                && claim(other) > claim(host)
        };
        if holders.iter().any(is_original) {
            return Some(Discrepancy::clone_of(name, actual));
        }
        if actual == wanted {
            // A lab host can still listen on the loopback address that it had.
            let is_copy = |address: &IpAddr| {
                listed.is_some_and(|it| it.is_member)
                    && host.node.ready.is_none()
                    && !address.is_loopback()
            };
            let copy = elsewhere.filter(is_copy).map(|it| Discrepancy::runs_elsewhere(name, it));
            return changed_role.or(copy);
        }
        let is_observed = self.hosts.iter().any(|other| other.node.node == actual);
        Some(if elsewhere.is_some() && !is_observed {
            Discrepancy::clone_of(name, actual)
        } else if is_observed || self.is_unobserved(actual, None) {
            Discrepancy::wrong_machine(name, actual)
        } else if self.hosts.iter().any(|it| it.node.host != *name && it.node.node == *wanted) {
            Discrepancy::taken_name(name, actual, wanted)
        } else {
            let is_only_server = host.role == Role::Server
                && self.servers().count() == 1
                && !self.unobserved.iter().any(|it| it.is_server);
            Discrepancy::renamed_host(name, actual, is_only_server)
        })
    }

    fn missing_hosts(&self, view: &ClusterView) -> Vec<Discrepancy> {
        let is_known = |node: &str, address| {
            self.hosts.iter().any(|host| host.node.node == node)
                || self.is_unobserved(node, address)
        };
        let mut discrepancies = Vec::new();
        for member in view.members.iter().filter(|member| !member.name.is_empty()) {
            let (name, node) = (&member.name, node_of(&member.name));
            let is_held = self.hosts.iter().any(|host| host.node.member.as_ref() == Some(name));
            if !is_held && !is_known(node, member_address(member)) {
                let subject = format!("the store member {name}");
                discrepancies.push(Discrepancy::missing(
                    DiscrepancyKind::MissingServer,
                    &subject,
                    node,
                ));
            }
        }
        for node in &view.nodes {
            let name = &node.name;
            let is_member = view.members.iter().any(|member| node_of(&member.name) == name);
            if !is_member && !is_known(name, first_address(&node.internal_ip)) {
                let subject = format!("the node {name}");
                discrepancies.push(Discrepancy::missing(
                    DiscrepancyKind::MissingNode,
                    &subject,
                    name,
                ));
            }
        }
        discrepancies
    }
}
