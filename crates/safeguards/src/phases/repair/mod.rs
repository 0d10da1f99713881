//! Finds the broken nodes, and sets the variables with which `plays/repair.yml` repairs them.
//!
//! This happens when that play starts, because the plays before it may take long or stop nodes.

mod decision;
pub(crate) mod previous_files;
pub(crate) mod process;

use std::sync::Arc;

use k3sup_rs_ansible::playbook::Play;
use k3sup_rs_cluster::bootstrap::{Action, Step};
use k3sup_rs_cluster::rolling::ServerCondition;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_core::version::current_version;
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Read, ReadResult, ServiceFacts};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::json;

use self::decision::{NodeObservation, NodeRepair, Outage, ProcessState, StoreState};
use self::previous_files::{Damage, PreviousFiles, RESTART_MARKER, directory_read, index_read};
use super::api_servers::guards_kubernetes;
use crate::Run;
use crate::address::NodeLocation;
use crate::cluster::ClusterState;
use crate::node::state_of;

const PLAN_VARIABLE: &str = "k3sup_repairs";

const HOST_VARIABLE: &str = "k3sup_repair";

/// Holds for an agent that connects in a way which the later plays of `up` may have to set up.
const NEEDS_OTHER_HOSTS: &str = "agent_token is defined or api_endpoint is defined \
    or join_through_loadbalancer | default(false) | bool";

/// Returns whether `play` takes its hosts, and their order, from the plan of the repairs.
pub(crate) fn follows_plan(play: &Play) -> bool {
    play.hosts.text.contains(PLAN_VARIABLE)
}

fn service_read(layout: &Layout) -> Read {
    Read::Service { name: layout.service.clone() }
}

fn binary_read(layout: &Layout) -> Read {
    Read::Path { path: layout.binary.clone(), follow: false, hash: true }
}

/// Returns whether an earlier play has given the node a new address.
fn has_moved(host: &HostRun) -> bool {
    host.registered_vars.contains_key("k3sup_has_moved")
}

/// Returns whether the run has found the node of `host` broken. It may since have recovered without any change.
pub(crate) fn was_broken(host: &HostRun) -> bool {
    host.registered_vars.contains_key(HOST_VARIABLE)
}

/// Provides the state of the nodes that `play` is about to use.
pub(crate) async fn prepare_play(run: &mut Run<'_>, play: &Play) {
    let is_planned = run.special_vars.contains_key(PLAN_VARIABLE);
    for host in &mut run.hosts {
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        state_of(host).ready_read = Some(location.ready_read(0));
        // A change to one node may have broken another.
        if is_planned && run.changed && !run.context.options.check {
            host.invalidate_reads(&[location.ready_read(0)]);
        }
    }
    if follows_plan(play) && !is_planned {
        run.read_all(run.hosts.iter().map(|host| state_reads(&run.cluster, host)).collect()).await;
        run.read_all(run.hosts.iter().map(|host| detail_reads(run, host)).collect()).await;
        track_previous_files(run).await;
        plan_repairs(run);
        plan_drains(run);
    }
}

/// Returns the layout of a node that this run may change.
fn node_layout<'r>(cluster: &'r ClusterState, host: &HostRun) -> Option<&'r Layout> {
    let is_node = matches!(host.fleet.role, Some(Role::Server | Role::Agent));
    let location = cluster.locations.get(host.name())?;
    (is_node && !host.is_out && !host.observe_only).then_some(&location.layout)
}

/// Returns the reads that tell whether a node works. The initial observation includes them.
fn state_reads(cluster: &ClusterState, host: &HostRun) -> Vec<Read> {
    let Some(layout) = node_layout(cluster, host) else { return Vec::new() };
    let view = cluster.locations.get(host.name()).map(NodeLocation::cluster_read);
    view.into_iter().chain([service_read(layout), directory_read(layout)]).collect()
}

/// Returns the further reads for a node that does not work, or that a killed run has changed.
fn detail_reads(run: &Run<'_>, host: &HostRun) -> Vec<Read> {
    let (Some(layout), Some(node)) = (node_layout(&run.cluster, host), observe_node(run, host))
    else {
        return Vec::new();
    };
    let mut reads = Vec::new();
    if node.problem().is_some() || node.outage().is_some() {
        reads.extend(node.service.pid.map(process::process_read));
        reads.extend(process::restart_count_read(host, &layout.service));
        reads.extend([process::version_read(&layout.binary), binary_read(layout)]);
    }
    if let Some(ReadResult::Path(Some(_))) = host.host_state.peek(&directory_read(layout)) {
        reads.push(index_read(layout));
    }
    reads
}

/// Returns the observed state of the node's service.
pub(crate) fn node_service<'h>(
    cluster: &ClusterState,
    host: &'h HostRun,
) -> Option<&'h ServiceFacts> {
    match host.host_state.peek(&service_read(node_layout(cluster, host)?))? {
        ReadResult::Service(service) => Some(service),
        _ => None,
    }
}

fn bootstrap_step<'r>(cluster: &'r ClusterState, host: &HostRun) -> Option<&'r Step> {
    cluster.plan.as_ref()?.step(host.name())
}

/// Returns whether `host` is a server that has the cluster's data.
fn is_existing_server(cluster: &ClusterState, host: &HostRun) -> bool {
    bootstrap_step(cluster, host)
        .is_some_and(|it| matches!(it.action, Action::None | Action::Start))
}

/// Returns the view of a server that has a leader.
fn serving_view<'r>(run: &'r Run<'_>) -> Option<&'r ClusterView> {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    servers.filter_map(|host| run.cluster.view(host)).find(|view| view.leader_id.is_some())
}

fn has_vote(run: &Run<'_>, host: &HostRun) -> bool {
    let name = run.cluster.node_name(host.name());
    let mut members = serving_view(run).into_iter().flat_map(|view| &view.members);
    members.any(|member| member.healthy && node_of(&member.name) == name)
}

/// Describes the node of `host`, unless it has yet to be set up.
fn observe_node<'h>(run: &Run<'_>, host: &'h HostRun) -> Option<NodeObservation<'h>> {
    let (layout, service) = (node_layout(&run.cluster, host)?, node_service(&run.cluster, host)?);
    let name = run.cluster.node_name(host.name());
    let is_listed = |view: &ClusterView| view.nodes.iter().any(|node| node.name == name);
    let exists = if host.is_server() {
        is_existing_server(&run.cluster, host)
    } else {
        let is_running = service.active || service.starting;
        is_running || serving_view(run).map_or(service.exists, is_listed)
    };
    let result = |read: Option<Read>| host.host_state.peek(&read?);
    let state = result(service.pid.map(process::process_read)).and_then(process::process_state);
    let restarts = result(process::restart_count_read(host, &layout.service));
    let restarts = restarts.and_then(process::restart_count).unwrap_or(0);
    exists.then(|| NodeObservation {
        is_server: host.is_server(),
        service,
        process: ProcessState { restarts, ..state.unwrap_or_default() },
        view: run.cluster.view(host),
    })
}

fn store_state(run: &Run<'_>, host: &HostRun) -> StoreState {
    let is_down = |server: &HostRun| {
        server.is_out || observe_node(run, server).is_some_and(|node| node.outage().is_some())
    };
    if serving_view(run).is_some() {
        StoreState::Serving { has_vote: has_vote(run, host) }
    } else if run.hosts.iter().filter(|host| host.is_server()).any(is_down) {
        StoreState::LacksServers
    } else {
        StoreState::Unknown
    }
}

/// Returns the version that the node's binary has at the end of the run.
fn target_version(cluster: &ClusterState, host: &HostRun) -> Option<Version> {
    let vars = cluster.extra_host_vars.get(host.name());
    match vars.and_then(|vars| vars.get("k3s_source")) {
        Some(Var::Plain(source)) => Version::parse(source.get("version")?.as_str()?),
        _ => Version::parse(current_version()),
    }
}

fn repair_of(run: &Run<'_>, host: &HostRun) -> Option<NodeRepair> {
    let mut repair = observe_node(run, host)?.repair(store_state(run, host))?;
    // A restore has its own steps for everything but the start of its servers.
    if run.context.options.past_fence {
        return (host.is_server() && repair.outage.is_some()).then_some(repair);
    }
    let layout = node_layout(&run.cluster, host)?;
    let version = host.host_state.peek(&process::version_read(&layout.binary));
    let installed = version.and_then(process::binary_version);
    let is_built_in = run.cluster.locations.get(host.name())?.k3s.is_none();
    let is_other_release = match host.host_state.peek(&binary_read(layout)) {
        Some(ReadResult::Path(Some(binary))) if is_built_in => {
            binary.sha256.as_ref() != Some(&host.facts()?.executor_sha256)
        }
        _ => installed != target_version(&run.cluster, host),
    };
    // The release of a server may be what crashes, and without quorum nothing else replaces it.
    let is_suspect = repair.outage == Some(Outage::Crashing) && serving_view(run).is_none();
    // Earlier releases of the built-in node cannot find their peers at new addresses.
    let needs_release = host.is_server() && (is_suspect || (is_built_in && has_moved(host)));
    let changes_members = run.fleet.extra.contains_key("k3sup_joining_hosts");
    repair.keeps_release =
        installed.is_some() && (changes_members || (is_other_release && !needs_release));
    Some(repair)
}

fn needs_other_hosts(context: &RunContext<'_>, host: &HostRun) -> bool {
    !host.is_server() && context.engine.condition(NEEDS_OTHER_HOSTS, &host.fleet.vars) != Ok(false)
}

/// Returns whether agents had the API that they need at the start of the run. Without Kubernetes, they need none.
fn has_api(run: &Run<'_>) -> bool {
    !run.cluster.has_kubernetes() || run.cluster.has_working_api()
}

/// Returns whether an agent can only be repaired after the servers and the load balancers.
fn is_late(run: &Run<'_>, agent: &HostRun, repair: &NodeRepair) -> bool {
    let is_disconnected =
        repair.outage.is_none() && run.cluster.view(agent).is_none_or(|view| !view.ready);
    let target = target_version(&run.cluster, agent);
    let nodes = serving_view(run).into_iter().flat_map(|view| &view.nodes);
    let servers = nodes.filter(|node| node.roles.iter().any(|role| role == "control-plane"));
    let mut versions = servers.filter_map(|node| Version::parse(&node.version));
    // A built-in server whose configuration is lost runs only its store, and gets its files in the servers' play.
    let lacks_api = !has_api(run)
        && run
            .hosts
            .iter()
            .filter(|host| host.is_server())
            .all(|host| repair_of(run, host).is_none());
    !run.hosts.iter().any(|host| is_existing_server(&run.cluster, host))
        || lacks_api
        || (!repair.keeps_release && versions.any(|version| Some(version) < target))
        || ((is_disconnected || has_moved(agent)) && needs_other_hosts(&run.context, agent))
}

/// Returns whether the cluster lacks the vote of a server that has to join again.
fn has_lost_member(run: &Run<'_>, host: &HostRun) -> bool {
    run.cluster.rejoins(host.name()) && !has_vote(run, host)
}

fn plan_repairs(run: &mut Run<'_>) {
    let (mut stages, mut servers, mut variables) = (Vec::new(), Vec::new(), Vec::new());
    let mut has_working_server = false;
    for host in &run.hosts {
        let repair = repair_of(run, host);
        if host.is_server() {
            has_working_server |= repair.is_none() && run.cluster.is_ready(host.name());
            let mut server = ServerCondition::new(run.cluster.components(host.name()));
            (server.is_missing_member, server.works) =
                (has_lost_member(run, host), repair.is_none());
            servers.push((server.rank(), host.name()));
        }
        let early = repair.as_ref().filter(|it| host.is_server() || !is_late(run, host, it));
        stages.extend(early.map(|repair| (host.name(), repair.stage)));
        variables.push(repair.map(|repair| {
            let is_retried = repair.keeps_release || needs_other_hosts(&run.context, host);
            json!(NodeRepair { is_retried, ..repair })
        }));
    }
    servers.sort_by_key(|(rank, _)| *rank);
    let batches = decision::batches(&stages, has_working_server && has_api(run));
    let plan = json!({
        "hosts": batches.concat(),
        "batches": batches.iter().map(Vec::len).collect::<Vec<_>>(),
        "servers": servers.iter().map(|(_, name)| name).collect::<Vec<_>>(),
    });
    Arc::make_mut(&mut run.special_vars).insert(PLAN_VARIABLE.to_owned(), Var::Plain(plan));
    for (host, variable) in run.hosts.iter_mut().zip(variables) {
        if let Some(variable) = variable {
            host.set_var(HOST_VARIABLE, Var::Plain(variable));
        }
    }
}

/// Returns whether `host` has a working node that gets another release of K3s.
pub(crate) fn gets_release(run: &Run<'_>, host: &HostRun) -> bool {
    let versions = || {
        node_layout(&run.cluster, host)
            .and(run.cluster.locations.get(host.name())?.k3s.as_ref())?;
        let name = run.cluster.node_name(host.name());
        let node = serving_view(run)?.nodes.iter().find(|it| it.name == name && it.ready)?;
        Version::parse(&node.version).zip(target_version(&run.cluster, host))
    };
    versions().is_some_and(|(running, target)| running != target)
}

/// Sets `k3sup_new_release` on the working nodes that get another release of K3s.
fn plan_drains(run: &mut Run<'_>) {
    let hosts = run.hosts.iter().enumerate().filter(|(_, host)| gets_release(run, host));
    let hosts: Vec<usize> = hosts.map(|(index, _)| index).collect();
    if !hosts.is_empty() && guards_kubernetes(run) {
        run.context.warn(format!(
            "these nodes are drained for a new release of K3s, which `up` cannot undo: {}",
            run.host_names(&hosts).join(", ")
        ));
        run.update_hosts(&hosts, |host| {
            host.set_var("k3sup_new_release", Var::Plain(true.into()));
        });
    }
}

/// Lets each node be rolled back that has files which are worth returning to.
async fn track_previous_files(run: &mut Run<'_>) {
    let lists: Vec<_> = run.hosts.iter().map(|host| previous_files_of(run, host)).collect();
    let reads = lists.iter().map(|it| it.iter().flatten().flat_map(PreviousFiles::copy_reads));
    run.read_all(reads.map(Iterator::collect).collect()).await;
    let new_lists: Vec<_> = run.hosts.iter().map(|host| new_list_of(run, host)).collect();
    for ((host, list), new_list) in run.hosts.iter_mut().zip(lists).zip(new_lists) {
        let Some(list) = list else { continue };
        let list = list.and_then(|list| list.verified(host));
        let list = list.inspect_err(|damage| damage.report(&run.context, host));
        if let Some(list) = list.ok().filter(|list| !list.is_empty()).or(new_list) {
            list.attach_to(host);
        }
    }
}

/// Returns an empty list if the node may work with the files on its disk.
fn new_list_of(run: &Run<'_>, host: &HostRun) -> Option<PreviousFiles> {
    let (layout, node) = (node_layout(&run.cluster, host)?, observe_node(run, host)?);
    let may_work = node.service.exists && node.outage() != Some(Outage::Crashing);
    may_work.then(|| PreviousFiles::empty(layout))
}

/// Returns the files that a killed run has saved, or `None` if the node is not rolled back.
fn previous_files_of(run: &Run<'_>, host: &HostRun) -> Option<Result<PreviousFiles, Damage>> {
    let (layout, node) = (node_layout(&run.cluster, host)?, observe_node(run, host)?);
    if run.context.options.past_fence || has_moved(host) {
        return None;
    }
    let saved_unix_ms = match host.host_state.peek(&directory_read(layout)) {
        Some(ReadResult::Path(Some(it))) => u64::try_from(it.inode.modified_ns / 1_000_000).ok(),
        _ => None,
    };
    let has_restarted = node.service.active_since_unix_ms > saved_unix_ms
        || !host.run_files.markers.iter().any(|marker| marker == RESTART_MARKER);
    // The files of a killed run have proved themselves, so the ones before them are obsolete.
    let is_obsolete =
        has_restarted && node.problem().is_none() && !run.policy.transactions.is_open(host.name());
    let index = host.host_state.answer(&index_read(layout)).filter(|_| !is_obsolete);
    Some(PreviousFiles::from_index(layout, index))
}
