//! The bootstrap decision for the members of the store.

use std::collections::BTreeSet;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::quorum::quorum;
use k3sup_rs_protocol::view::{ClusterView, Datastore, DiskView};

use super::{Action, BootstrapPlan, Observation, Step};
use crate::safety::{SafetyRule, node_of};
use crate::split_brain::have_disjoint_members;

/// Decides what each member of the store must do. `servers` lists all members in inventory order.
/// `trust_absent` means that the user confirms that the unreachable servers have no data.
///
/// # Errors
/// Returns the findings that make it unsafe to proceed.
pub(super) fn decide_members(
    servers: &[Observation],
    trust_absent: bool,
) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    let checks = [
        check_single_cluster(servers).or_else(|| check_single_store(servers)),
        check_single_ca(servers),
        check_no_dqlite(servers),
    ];
    let refusals: Vec<Problem<SafetyRule>> = checks.into_iter().flatten().collect();
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let mut plan = match cluster_id(servers) {
        None => plan_new_cluster(servers, trust_absent)?,
        Some(id) => plan_existing_cluster(servers, id)?,
    };
    plan.warnings.extend(warnings(servers));
    Ok(plan)
}

/// Returns the server's data, unless its member was removed or has no cluster ID.
pub(super) fn member_data(server: &Observation) -> Option<&DiskView> {
    server.disk.as_ref().filter(|disk| !disk.removed && !disk.cluster_id.is_empty())
}

/// Returns the server's cluster ID, from its running node or else from its disk.
fn cluster_of(server: &Observation) -> Option<&str> {
    let live = server.view.as_ref().map(|view| view.cluster_id.as_str());
    live.filter(|id| !id.is_empty())
        .or_else(|| member_data(server).map(|disk| disk.cluster_id.as_str()))
}

fn cluster_id(servers: &[Observation]) -> Option<String> {
    servers.iter().find_map(cluster_of).map(str::to_owned)
}

fn check_single_cluster(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let ids: BTreeSet<&str> = servers.iter().filter_map(cluster_of).collect();
    if ids.len() < 2 {
        return None;
    }
    let servers_in =
        |id: &str| join_names(servers.iter().filter(|server| cluster_of(server) == Some(id)));
    let parts: Vec<String> =
        ids.iter().map(|id| format!("{} of cluster {id}", servers_in(id))).collect();
    let message = format!("servers hold data of different clusters: {}", parts.join(", "));
    let keep = Remedy::manual(
        "keep the cluster that has your data, and move the data directory of the other \
         servers aside",
    );
    let erase = ids.iter().map(|id| {
        let members = servers.iter().filter(|server| cluster_of(server) == Some(id));
        let names: Vec<&str> = members.map(|server| server.name.as_str()).collect();
        Remedy::run(&format!("reset --limit {}", names.join(",")))
            .when(&format!("the data of cluster {id} is not needed"))
    });
    Some(SafetyRule::TwoClusters.violated(message).advise(erase.fold(keep, Remedy::or)))
}

fn check_single_store(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let main_view = best_view(servers)?;
    let is_apart = |server: &&Observation| {
        server.view.as_ref().is_some_and(|view| have_disjoint_members(view, main_view))
    };
    let name = &servers.iter().find(is_apart)?.name;
    let others: Vec<&str> = main_view.members.iter().map(|member| node_of(&member.name)).collect();
    let message = format!("{name} runs a store separate from that of {}", others.join(", "));
    let remedy = Remedy::manual("use kubectl on each server to find which one has your data").then(
        Remedy::replace(name).which("moves that server's data aside and joins it to the others"),
    );
    Some(SafetyRule::TwoClusters.violated(message).advise(remedy))
}

pub(super) fn check_single_ca(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let hash = |server: &Observation| {
        let live = server.view.as_ref().map(|view| view.ca_hash.clone());
        live.filter(|hash| !hash.is_empty()).or_else(|| member_data(server)?.ca_hash.clone())
    };
    let hashes: BTreeSet<String> = servers.iter().filter_map(hash).collect();
    if hashes.len() < 2 {
        return None;
    }
    let message = "servers of one cluster trust different CAs".to_owned();
    let remedy = Remedy::manual(
        "compare server/tls/server-ca.crt in the servers' data directories, and give the server \
         that differs the CAs of the others",
    );
    Some(SafetyRule::DifferentCa.violated(message).advise(remedy))
}

/// Refuses Dqlite data. K3s used Dqlite before 1.19, and no later release can read it (see the K3s
/// documentation on embedded etcd).
pub(super) fn check_no_dqlite(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let has_dqlite = |server: &&Observation| {
        server.disk.as_ref().is_some_and(|disk| disk.datastore == Datastore::Dqlite)
    };
    let with_dqlite: Vec<&Observation> = servers.iter().filter(has_dqlite).collect();
    if with_dqlite.is_empty() {
        return None;
    }
    let message = format!(
        "{} has data in Dqlite, which cannot be migrated to etcd and would be lost",
        join_names(with_dqlite.into_iter())
    );
    let remedy = Remedy::manual("export the cluster's objects with kubectl")
        .then(Remedy::manual("move server/db aside in the data directory"))
        .then(Remedy::up())
        .then(Remedy::manual("apply the objects to the new cluster"));
    Some(SafetyRule::UnsupportedData.violated(message).advise(remedy))
}

/// Plans a new cluster when no server has data: the first server initializes it, and the others
/// join.
fn plan_new_cluster(
    servers: &[Observation],
    trust_absent: bool,
) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    let unreachable: Vec<&Observation> =
        servers.iter().filter(|server| !server.reachable).collect();
    if !unreachable.is_empty() && !trust_absent {
        let message = format!(
            "no reachable server has data, but {} cannot be inspected and may hold the \
                 cluster's data",
            join_names(unreachable.iter().copied())
        );
        return Err(vec![SafetyRule::MayHaveData.violated(message).advise(
            "make the server reachable, or remove it from the inventory if it was never \
                 part of the cluster",
        )]);
    }
    if let Some(refusal) = check_removed_from_other_cluster(servers) {
        return Err(vec![refusal]);
    }
    let initial_server =
        servers.iter().find(|server| server.reachable).map(|server| server.name.clone());
    let step = |server: &Observation| {
        let (action, via) = match (server.reachable, initial_server.as_ref() == Some(&server.name))
        {
            (false, _) => (Action::Absent, None),
            (true, true) => (Action::Init, None),
            (true, false) if server.disk.is_some() => (Action::Rejoin, initial_server.clone()),
            (true, false) => (Action::Join, initial_server.clone()),
        };
        Step { server: server.name.clone(), action, via, remove: Vec::new() }
    };
    Ok(BootstrapPlan { steps: servers.iter().map(step).collect(), ..BootstrapPlan::default() })
}

/// Refuses a server that was removed from a cluster to which none of the servers belongs. That
/// cluster still exists elsewhere, so the inventory may be wrong.
fn check_removed_from_other_cluster(servers: &[Observation]) -> Option<Problem<SafetyRule>> {
    let removed = |server: &&Observation| server.disk.as_ref().is_some_and(|disk| disk.removed);
    let server = servers.iter().find(removed)?;
    let cluster = server.disk.as_ref().map_or_default(|disk| disk.cluster_id.as_str());
    let message = format!(
        "{} was removed from cluster {cluster}, to which no server in the inventory belongs",
        server.name
    );
    let reset = Remedy::run(&format!("reset --limit {}", server.name)).then(Remedy::up());
    let remedy = Remedy::manual("add that cluster's servers to the inventory")
        .then(Remedy::up())
        .or(reset.when("you want a new cluster"));
    Some(SafetyRule::MayHaveData.violated(message).advise(remedy))
}

/// Plans for an existing cluster: the servers with data start, then the others join.
fn plan_existing_cluster(
    servers: &[Observation],
    id: String,
) -> Result<BootstrapPlan, Vec<Problem<SafetyRule>>> {
    let view = best_view(servers);
    if let Some(refusal) = view.and_then(|view| unrecoverable_quorum_loss(servers, view)) {
        return Err(vec![refusal]);
    }
    let actions: Vec<(&Observation, Action)> =
        servers.iter().map(|server| (server, action(server, view))).collect();
    let live_server_except = |joiner: &str| {
        let is_live = |(server, action): &&(&Observation, Action)| {
            matches!(action, Action::None | Action::Start | Action::Migrate)
                && server.name != joiner
        };
        actions.iter().find(is_live).map(|(server, _)| server.name.clone())
    };
    let step = |(server, action): &(&Observation, Action)| {
        let joins = matches!(action, Action::Join | Action::Rejoin);
        Step {
            server: server.name.clone(),
            action: *action,
            via: if joins { live_server_except(&server.name) } else { None },
            remove: if joins { previous_member_ids(server, view) } else { Vec::new() },
        }
    };
    let mut steps: Vec<Step> = actions.iter().map(step).collect();
    // The sort is stable, so each group keeps the inventory order.
    steps.sort_by_key(|step| matches!(step.action, Action::Join | Action::Rejoin));
    Ok(BootstrapPlan { cluster_id: Some(id), steps, warnings: Vec::new() })
}

/// Returns the view of a server whose leader has a quorum, or else any view.
fn best_view(servers: &[Observation]) -> Option<&ClusterView> {
    crate::split_brain::best_view(servers.iter().filter_map(|server| server.view.as_ref()))
}

fn action(server: &Observation, view: Option<&ClusterView>) -> Action {
    if !server.reachable {
        return Action::Absent;
    }
    if member_data(server).is_some_and(|disk| disk.datastore == Datastore::Sqlite) {
        return Action::Migrate;
    }
    if let (Some(live), Some(disk)) = (&server.view, &server.disk)
        && (live.ready || !disk.removed)
    {
        // A running node that is not ready yet is awaited like one that was just started. A running
        // node whose disk was removed does not count as a member.
        return if live.ready { Action::None } else { Action::Start };
    }
    match (&server.disk, member_data(server)) {
        (None, _) => Action::Join,
        (Some(_), None) => Action::Rejoin,
        (Some(_), Some(disk)) => {
            let quorate = view.filter(|view| view.leader_id.is_some());
            let member =
                |view: &ClusterView| view.members.iter().any(|member| member.id == disk.member_id);
            if quorate.is_none_or(member) { Action::Start } else { Action::Rejoin }
        }
    }
}

/// Returns the IDs of this server's previous members. The node removes them itself when it joins,
/// through any server; they are listed here so that the plan shows the removal.
fn previous_member_ids(server: &Observation, view: Option<&ClusterView>) -> Vec<String> {
    let members = view.map_or_default(|view| view.members.as_slice());
    let previous_members = members.iter().filter(|member| node_of(&member.name) == server.node());
    previous_members.map(|member| member.id.clone()).collect()
}

/// Detects a leaderless cluster that cannot regain its quorum, even if every server with data is
/// started.
fn unrecoverable_quorum_loss(
    servers: &[Observation],
    view: &ClusterView,
) -> Option<Problem<SafetyRule>> {
    if view.leader_id.is_some() {
        return None;
    }
    let voters: Vec<_> = view.members.iter().filter(|member| member.voter).collect();
    let is_recoverable = |id: &str| {
        servers.iter().any(|server| member_data(server).is_some_and(|disk| disk.member_id == id))
    };
    let recoverable =
        voters.iter().filter(|member| member.healthy || is_recoverable(&member.id)).count();
    let needed = quorum(voters.len());
    if voters.is_empty() || recoverable >= needed {
        return None;
    }
    let message = format!(
        "the cluster has {} voters and needs {needed} of them; only {recoverable} can be recovered",
        voters.len()
    );
    Some(
        SafetyRule::QuorumLost.violated(message).advise(
            Remedy::manual("recover the disks of the missing servers")
                .or(Remedy::run("recover").when("they are lost for good")),
        ),
    )
}

fn warnings(servers: &[Observation]) -> Vec<Problem<SafetyRule>> {
    let mut warnings = Vec::new();
    if servers.len().is_multiple_of(2) {
        let message = format!(
            "{} servers survive no more failures than {} would",
            servers.len(),
            servers.len().saturating_sub(1)
        );
        warnings.push(SafetyRule::EvenServers.violated(message).advise("use 1, 3 or 5 servers"));
    }
    let unreachable: Vec<&Observation> =
        servers.iter().filter(|server| !server.reachable).collect();
    if !unreachable.is_empty() {
        warnings.push(unreachable_warning(unreachable.into_iter()));
    }
    warnings
}

pub(super) fn unreachable_warning<'a>(
    unreachable: impl Iterator<Item = &'a Observation>,
) -> Problem<SafetyRule> {
    let message =
        format!("{} cannot be reached and will be left unchanged", join_names(unreachable));
    SafetyRule::LeftOut.violated(message)
}

pub(super) fn join_names<'a>(servers: impl Iterator<Item = &'a Observation>) -> String {
    servers.map(|server| server.name.as_str()).collect::<Vec<_>>().join(", ")
}
