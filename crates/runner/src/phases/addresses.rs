//! Compares the nodes' addresses with the inventory's.

use k3sup_rs_cluster::addresses::{
    AddressPlan, ClusterAddresses, NodeAddresses, address_of_url, refuse,
};
use k3sup_rs_cluster::protocol::{HostAnswer, HostQuery, Read, ReadResult};
use k3sup_rs_core::address::authority;
use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::settings::eval_host_var;

use super::Phase;
use crate::Run;
use crate::hosts::host::HostRun;

impl Run<'_> {
    /// Finds the changed addresses. Hosts are read again only if their nodes do not respond.
    pub(crate) async fn plan_addresses(&mut self) {
        let reads: Vec<Vec<Read>> =
            self.hosts.iter().map(|host| Vec::from_iter(self.peer_url_read(host))).collect();
        if reads.iter().any(|reads| !reads.is_empty()) {
            self.read_all(reads).await;
        }
        let nodes: Vec<NodeAddresses> =
            self.hosts.iter().filter_map(|host| self.addresses_of(host)).collect();
        let is_unreachable = |host: &&HostRun| {
            host.is_server() && host.is_out && self.cluster.components(host.name()).store
        };
        let mut cluster = ClusterAddresses::default();
        cluster.view = self.best_view();
        cluster.has_fixed_members = self.cluster.locations.values().any(|it| it.k3s.is_some());
        cluster.unreachable_servers = self.hosts.iter().filter(is_unreachable).count();
        self.cluster.addresses = AddressPlan::new(&nodes, &cluster);
        self.ignore_vacated_ports();
        self.observe_through_loopback().await;
    }

    /// Exempts the addresses that lab hosts have left from the check for free ports. These hosts
    /// share a network stack, so a node listens at its old address until the run stops it.
    fn ignore_vacated_ports(&mut self) {
        let cluster = &mut *self.cluster;
        for change in cluster.addresses.changes.iter().filter(|it| it.from.is_loopback()) {
            let vacated = change.from.to_string();
            for location in cluster.locations.values_mut() {
                location.listeners.retain(|(address, _)| *address != vacated);
            }
        }
    }

    /// Returns the read of a K3s member's address, if no server lists the members.
    fn peer_url_read(&self, host: &HostRun) -> Option<Read> {
        let location = self.cluster.locations.get(host.name()).filter(|it| it.k3s.is_some())?;
        let disk = host.host_state.peek(&location.disk_read());
        let is_needed = matches!(disk, Some(ReadResult::Disk(Some(_))))
            && self.best_view().is_none_or(|view| view.members.is_empty())
            && self.cluster.view(host).is_none();
        let store_dir = format!("{}/server/db/etcd", location.layout.data_dir);
        is_needed.then(|| HostQuery::K3sPeerUrl { store_dir }.into())
    }

    pub(crate) fn addresses_of(&self, host: &HostRun) -> Option<NodeAddresses> {
        let location = self.cluster.locations.get(host.name()).filter(|_| !host.is_out)?;
        let state = &host.host_state;
        let ReadResult::File(config) = state.peek(&location.config_read())? else { return None };
        let disk = match state.peek(&location.disk_read()) {
            Some(ReadResult::Disk(disk)) => disk.as_ref(),
            _ => None,
        };
        let (engine, vars) = (&self.context.engine, &host.fleet.vars);
        let mut node =
            location.addresses(engine, host.name(), vars, host.facts()?, config.as_deref(), disk);
        node.ready = self.cluster.view(host).map(|view| view.ready);
        let answer = self.peer_url_read(host).and_then(|read| state.peek(&read)?.host_answer());
        if let Some(HostAnswer::PeerUrl(Some(url))) = answer {
            node.on_disk = address_of_url(url);
        }
        Some(node)
    }

    /// Observes the built-in servers that still serve at their old addresses, so that they restart
    /// one at a time. Their certificates lack the new address until then.
    async fn observe_through_loopback(&mut self) {
        let mut is_any_redirected = false;
        let cluster = &mut *self.cluster;
        for change in cluster.addresses.changes.iter_mut().filter(|it| !it.is_lost) {
            let host = self.hosts.iter().find(|it| it.name() == change.host && it.is_server());
            let location = cluster.locations.get_mut(&change.host);
            let Some((host, location)) = host.zip(location.filter(|it| it.k3s.is_none())) else {
                continue;
            };
            let is_lab = host.facts().is_some_and(|facts| facts.lab_root.is_some());
            let bind = "(config | default({}))['bind-address']";
            let bind = eval_host_var(&self.context.engine, &host.fleet.vars, bind);
            if is_lab || bind.is_some_and(|it| it != "0.0.0.0" && it != "::") {
                // No address reaches this server both before and after its restart.
                change.is_lost = true;
            } else {
                location.supervisor = authority("127.0.0.1", location.port);
                is_any_redirected = true;
            }
        }
        if is_any_redirected {
            self.refresh_cluster().await;
        }
    }

    /// In a run that sets up nodes, refuses the addresses that it cannot apply, and names those that
    /// change.
    pub(super) fn check_addresses(&self) -> Result<(), Failure> {
        let plan = &self.cluster.addresses;
        let is_set_up = |name: &str| {
            self.has_phase(Phase::CheckBootstrap)
                && self.hosts.iter().any(|it| it.name() == name && !it.observe_only)
        };
        // A restore has checked the servers before it stopped them.
        if !self.context.options.past_fence {
            refuse(&plan.obstacles.iter().filter(|it| is_set_up(&it.host)).collect::<Vec<_>>())?;
        }
        for change in plan.changes.iter().filter(|it| is_set_up(&it.host)) {
            self.context.warn(change.to_string());
        }
        Ok(())
    }
}
