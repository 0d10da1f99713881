//! Compares the nodes' addresses with the inventory's.

use k3sup_rs_cluster::addresses::{
    AddressPlan, ClusterAddresses, NodeAddresses, address_of_url, refuse,
};
use k3sup_rs_core::address::authority;
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::{Phase, has_phase};
use crate::Run;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;

/// Finds the changed addresses. Hosts are read again only if their nodes do not respond.
pub(crate) async fn plan_addresses(run: &mut Run<'_>) {
    let reads: Vec<Vec<Read>> =
        run.hosts.iter().map(|host| Vec::from_iter(peer_url_read(run, host))).collect();
    if reads.iter().any(|reads| !reads.is_empty()) {
        run.read_all(reads).await;
    }
    let nodes: Vec<NodeAddresses> =
        run.hosts.iter().filter_map(|host| addresses_of(run, host)).collect();
    let is_unreachable = |host: &&HostRun| {
        host.is_server() && host.is_out && run.cluster.components(host.name()).store
    };
    let mut cluster = ClusterAddresses::default();
    cluster.view = run.best_view();
    cluster.has_fixed_members = run.cluster.locations.values().any(|it| it.k3s.is_some());
    cluster.unreachable_servers = run.hosts.iter().filter(is_unreachable).count();
    run.cluster.addresses = AddressPlan::new(&nodes, &cluster);
    ignore_vacated_ports(run);
    observe_through_loopback(run).await;
}

/// Exempts the addresses that lab hosts have left from the check for free ports. These hosts
/// share a network stack, so a node listens at its old address until the run stops it.
fn ignore_vacated_ports(run: &mut Run<'_>) {
    let cluster = &mut *run.cluster;
    for change in cluster.addresses.changes.iter().filter(|it| it.from.is_loopback()) {
        let vacated = change.from.to_string();
        for location in cluster.locations.values_mut() {
            location.listeners.retain(|(address, _)| *address != vacated);
        }
    }
}

/// Returns the read of a K3s member's address, if no server lists the members.
fn peer_url_read(run: &Run<'_>, host: &HostRun) -> Option<Read> {
    let location = run.cluster.locations.get(host.name()).filter(|it| it.k3s.is_some())?;
    let disk = host.host_state.peek(&location.disk_read());
    let is_needed = matches!(disk, Some(ReadResult::Disk(Some(_))))
        && run.best_view().is_none_or(|view| view.members.is_empty())
        && run.cluster.view(host).is_none();
    let store_dir = format!("{}/server/db/etcd", location.layout.data_dir);
    is_needed.then(|| Read::K3sPeerUrl { store_dir })
}

pub(crate) fn addresses_of(run: &Run<'_>, host: &HostRun) -> Option<NodeAddresses> {
    let location = run.cluster.locations.get(host.name()).filter(|_| !host.is_out)?;
    let state = &host.host_state;
    let ReadResult::File(config) = state.peek(&location.config_read())? else { return None };
    let disk = match state.peek(&location.disk_read()) {
        Some(ReadResult::Disk(disk)) => disk.as_ref(),
        _ => None,
    };
    let vars = &host.fleet.vars;
    let mut node = location.addresses(host.name(), vars, host.facts()?, config.as_deref(), disk);
    node.ready = run.cluster.view(host).map(|view| view.ready);
    let answer = peer_url_read(run, host).and_then(|read| state.peek(&read));
    if let Some(ReadResult::PeerUrl(Some(url))) = answer {
        node.on_disk = address_of_url(url);
    }
    Some(node)
}

/// Observes the built-in servers that still serve at their old addresses, so that they restart
/// one at a time. Their certificates lack the new address until then.
async fn observe_through_loopback(run: &mut Run<'_>) {
    let mut is_any_redirected = false;
    let cluster = &mut *run.cluster;
    for change in cluster.addresses.changes.iter_mut().filter(|it| !it.is_lost) {
        let host = run.hosts.iter().find(|it| it.name() == change.host && it.is_server());
        let location = cluster.locations.get_mut(&change.host);
        let Some((host, location)) = host.zip(location.filter(|it| it.k3s.is_none())) else {
            continue;
        };
        let is_lab = host.facts().is_some_and(|facts| facts.lab_root.is_some());
        let bind = settings_of(host).bind_address();
        if is_lab || bind.is_some_and(|it| it != "0.0.0.0" && it != "::") {
            // No address reaches this server both before and after its restart.
            change.is_lost = true;
        } else {
            location.supervisor = authority("127.0.0.1", location.port);
            is_any_redirected = true;
        }
    }
    if is_any_redirected {
        run.refresh_cluster().await;
    }
}

/// In a run that sets up nodes, refuses the addresses that it cannot apply, and names those that
/// change.
pub(super) fn check_addresses(run: &Run<'_>) -> Result<(), Failure> {
    let plan = &run.cluster.addresses;
    let is_set_up = |name: &str| {
        has_phase(run, Phase::CheckBootstrap)
            && run.hosts.iter().any(|it| it.name() == name && !it.observe_only)
    };
    // A restore has checked the servers before it stopped them.
    if !run.context.options.past_fence {
        refuse(plan.obstacles.iter().filter(|obstacle| obstacle.host().is_some_and(is_set_up)))?;
    }
    for change in plan.changes.iter().filter(|it| is_set_up(&it.host)) {
        run.context.warn(change.to_string());
    }
    Ok(())
}
