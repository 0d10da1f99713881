//! Verifies and cleans up a restored cluster: compares the members' stores, removes nodes that only
//! the snapshot knew, undoes the cordons of drains, moves the pods of servers that are left out, waits
//! for the agents, and encrypts the Secrets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_cluster::fence::FenceOperation;
use k3sup_rs_cluster::restore::RestoreIntent;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::Host;
use k3sup_rs_kube::Client;
use k3sup_rs_kube::maintenance::{Cordons, abandon_maintenance};
use k3sup_rs_protocol::view::NodeView;
use k3sup_rs_runner::waiter::Waiter;
use k3sup_rs_template::Engine;

use super::job::RestoreJob;
use super::server::RestoreServer;
use super::servers::RestoreServers;
use crate::secrets_encrypt::stored;
use crate::step_journal::StepJournal;
use crate::{failures, kubernetes};

/// The time to wait for an unknown node to send a heartbeat or become not ready. It exceeds the
/// validity of a heartbeat.
const STALE_NODES_TIMEOUT: Duration = Duration::from_secs(90);

/// The time that agents have to reconnect to the cluster: several heartbeats.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for which K3s's members may differ, and the interval between comparisons.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(15);
const COMPARISON_INTERVAL: Duration = Duration::from_secs(3);

/// The interval for polling the nodes.
const NODES_INTERVAL: Duration = Duration::from_secs(1);

/// Verifies and cleans up the cluster once `intent`, the restore, rollback or recovery in
/// progress, has started all servers. It may run again.
pub(super) async fn run(
    job: &RestoreJob<'_>,
    intent: &RestoreIntent,
    servers: &mut RestoreServers<'_>,
    journal: &mut StepJournal,
) -> Result<(), Failure> {
    let undid_reset = intent.operation == FenceOperation::Rollback && intent.cluster.is_some();
    if undid_reset
        && servers.find_serving().is_some()
        && let Some(notice) = job.distribution.stale_caches_notice()
    {
        job.report_notice("caches", notice)?;
    }
    if let Some(summary) = verify_members(job, servers).await? {
        journal.record_step("all", "compare the members' data", Ok(Some(summary.clone())));
        job.report_notice("agreed", &summary)?;
    }
    for node in remove_stale_nodes(job, servers).await? {
        let text =
            format!("removed node {node}: it is not in the inventory and sends no heartbeats");
        journal.record_step("all", &format!("remove stale node {node}"), Ok(None));
        job.report_notice("forgotten", &text)?;
    }
    // A run that continues another one needs no `--leave-out`.
    let takes_part = |host: &Host| {
        !job.is_left_out(&host.name) && servers.connected.iter().any(|it| it.name == host.name)
    };
    let left_out: Vec<&Host> = job.inventory.servers().filter(|it| !takes_part(it)).collect();
    let inventory = left_out.iter().fold(job.inventory.clone(), |rest, it| rest.without(&it.name));
    let connector = job.context.connector(&inventory)?;
    let is_serving = servers.find_serving().is_some();
    // A rollback may return to empty hosts.
    if !is_serving && intent.operation != FenceOperation::Rollback {
        job.context.warning("warning: no server is serving, so the restored cluster was not checked or cleaned up; run `k3sup-rs doctor`");
    }
    let has_api = kubernetes::is_enabled(&inventory) && is_serving;
    if has_api {
        let client = kubernetes::connect(&inventory, &connector).await;
        undo_cordons(job, client.as_ref()).await?;
        if let Ok(client) = &client {
            Box::pin(super::left_out::move_pods(job, client, &left_out)).await?;
        }
    }
    let not_ready = await_agents(job, servers).await?;
    if !not_ready.is_empty() {
        let not_ready = not_ready.join(", ");
        let text = format!(
            "agents still not ready after a minute: {not_ready}; run `k3sup-rs doctor` \
                 for the cause"
        );
        journal.record_failure("all", "wait for agents", text.clone());
        job.report_notice("missed", &text)?;
    }
    if has_api && intent.operation == FenceOperation::Restore {
        let encryption = stored::encrypt_after_restore(job.operation, &inventory, &connector);
        let count = Box::pin(encryption).await.map_err(|failure| {
            failures::prefixed(
                "the cluster is restored, but not all Secrets are encrypted",
                failure,
            )
        })?;
        if count > 0 {
            let text =
                format!("encrypted the Secrets that the snapshot has in plain text ({count})");
            journal.record_step("all", "encrypt the Secrets", Ok(Some(text.clone())));
            job.report_notice("encrypted", &text)?;
        }
    }
    Ok(())
}

/// Undoes the cordons of the operations that were running when the data was saved, and names those
/// of the operator.
async fn undo_cordons(
    job: &RestoreJob<'_>,
    client: Result<&Client, &Failure>,
) -> Result<(), Failure> {
    let result = match client {
        Ok(client) => abandon_maintenance(client).await.map_err(|error| error.to_string()),
        Err(failure) => Err(failure.message.clone()),
    };
    let Cordons { undone, kept, .. } = match result {
        Ok(cordons) => cordons,
        Err(reason) => {
            let text = format!("nodes may be cordoned: {reason}; `k3sup-rs doctor` lists them");
            return job.report_notice("cordoned", &text);
        }
    };
    for node in undone {
        let text = format!("uncordoned {node}: it was being drained when the data was saved");
        job.report_notice("uncordoned", &text)?;
    }
    for node in kept {
        let text = format!(
            "{node} is cordoned, as it was when the data was saved; to let it run pods: kubectl \
             uncordon {node}"
        );
        job.report_notice("cordoned", &text)?;
    }
    Ok(())
}

/// The result of comparing the members' stores, with its description.
enum StoreComparison {
    Equal(String),
    Different(String),
}

/// Checks that all members hold the same data, and describes the result. `None` if no node responds.
async fn verify_members(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<Option<String>, Failure> {
    let is_best_effort = job.distribution.descriptor().store_hash_is_best_effort;
    let mut waiter = Waiter::new("the members", COMPARISON_TIMEOUT, COMPARISON_INTERVAL);
    loop {
        let comparison = compare(job, servers).await;
        let is_settled = matches!(comparison, Ok(None | Some(StoreComparison::Equal(_))));
        if is_best_effort && !is_settled && waiter.retry(job.context, "their data differs").await? {
            continue;
        }
        return match comparison {
            Ok(Some(StoreComparison::Different(description))) => {
                Err(Failure::new(ExitCode::HostFailed, description).hint(
                    "run `k3sup-rs replace` on the member that differs; the old data is kept \
                     aside on each server",
                ))
            }
            Ok(Some(StoreComparison::Equal(description))) => Ok(Some(description)),
            Err(failure) if is_best_effort => {
                Ok(Some(format!("the members' data was not compared: {}", failure.message)))
            }
            Ok(None) => Ok(None),
            Err(failure) => Err(failure),
        };
    }
}

/// Compares the data of all members at one revision. Returns `None` if no server has a responding
/// node.
///
/// # Errors
/// Fails if a member does not return its hash.
async fn compare(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<Option<StoreComparison>, Failure> {
    let queried = |server: &&mut RestoreServer| {
        let is_member = !job.is_left_out(&server.name) && job.distribution.runs_store(server);
        is_member && server.view.is_some()
    };
    let mut queried = servers.connected.iter_mut().filter(queried);
    let Some(server) = queried.next() else { return Ok(None) };
    // Revision 0 requests the first member's current revision, at which the others are then
    // compared.
    let (revision, first_hash) = read_store_hash(server, 0).await?;
    let mut hashes = vec![(server.name.clone(), first_hash)];
    let others = queried.map(|server| async move {
        let (_, hash) = read_store_hash(server, revision).await?;
        Ok::<_, Failure>((server.name.clone(), hash))
    });
    // Await all requests: a session with an unread response cannot be reused for the next attempt.
    for other in join_all(others).await {
        hashes.push(other?);
    }
    if hashes.iter().all(|(_, hash)| *hash == first_hash) {
        let members = hashes.len();
        return Ok(Some(StoreComparison::Equal(format!(
            "{members} of {members} members hold the same data: revision {revision}, hash \
                 {first_hash:08x}"
        ))));
    }
    let member_hashes: Vec<String> =
        hashes.iter().map(|(name, hash)| format!("{name} {hash:08x}")).collect();
    Ok(Some(StoreComparison::Different(format!(
        "the members do NOT hold the same data at revision {revision}: {}",
        member_hashes.join(", ")
    ))))
}

async fn read_store_hash(server: &mut RestoreServer, revision: i64) -> Result<(i64, u32), Failure> {
    let read = server.distribution.store_hash_read(server, revision)?;
    Ok(server.client.store_hash(read).await?)
}

/// Waits until the inventory's agents that are in the cluster are ready. Returns those that are
/// still not ready after [`AGENTS_TIMEOUT`].
async fn await_agents(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<Vec<String>, Failure> {
    let is_agent = |node: &NodeView| job.inventory.agents().any(|host| host.name == node.name);
    let mut waiter = Waiter::new("the agents", AGENTS_TIMEOUT, NODES_INTERVAL);
    loop {
        let Some(server) = servers.find_serving() else { return Ok(Vec::new()) };
        let nodes = server.view.iter().flat_map(|view| &view.nodes);
        let not_ready = nodes.filter(|node| is_agent(node) && !node.ready);
        let not_ready: Vec<String> = not_ready.map(|node| node.name.clone()).collect();
        let reason = format!("not ready: {}", not_ready.join(", "));
        if not_ready.is_empty() || !waiter.retry(job.context, &reason).await? {
            return Ok(not_ready);
        }
        servers.observe(None).await?;
    }
}

/// The names and the address that the node of an inventory host may have.
struct InventoryNode {
    names: Vec<String>,
    address: String,
}

impl InventoryNode {
    /// Returns whether this is `node`, one of `all`. An adopted agent, or one that is listed by
    /// its address, has a name that the inventory does not know.
    fn matches(&self, node: &NodeView, all: &[NodeView]) -> bool {
        let has_name = |node: &NodeView| self.names.contains(&node.name);
        let has_address = |node: &NodeView| node.internal_ip == self.address;
        let is_successor = |other: &NodeView| {
            other.name != node.name && (has_name(other) || other.ready && has_address(other))
        };
        has_name(node) || has_address(node) && !all.iter().any(is_successor)
    }
}

/// Removes the stale nodes that came from the snapshot: those that are not in the inventory and
/// send no heartbeats. A live node stays even if it is not in the inventory. Returns the names of
/// the removed nodes.
async fn remove_stale_nodes(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Result<Vec<String>, Failure> {
    let engine = Engine::new();
    let expected_node = |host: &Host| {
        let server = servers.connected.iter().find(|server| server.name == host.name);
        let adopted_name = server.and_then(|server| job.distribution.adopted_node_name(server));
        // A node that is named after its machine often has the first label of the host's DNS name.
        let short_name = host.name.split_once('.').map(|(label, _)| label.to_lowercase());
        InventoryNode {
            names: adopted_name.into_iter().chain([host.name.clone()]).chain(short_name).collect(),
            address: configured_address(&engine, &host.name, &host.vars),
        }
    };
    let expected: Vec<InventoryNode> = job.inventory.hosts.iter().map(expected_node).collect();
    let mut first_heartbeats: BTreeMap<String, u64> = BTreeMap::new();
    let mut removed = Vec::new();
    let mut waiter =
        Waiter::new("the nodes outside the inventory", STALE_NODES_TIMEOUT, NODES_INTERVAL);
    loop {
        servers.observe(None).await?;
        let Some(server) = servers.find_serving() else { return Ok(removed) };
        let nodes = server.view.as_ref().map_or_default(|view| view.nodes.clone());
        let mut has_undecided_nodes = false;
        for node in nodes.iter().filter(|node| !expected.iter().any(|it| it.matches(node, &nodes)))
        {
            let first_heartbeat =
                *first_heartbeats.entry(node.name.clone()).or_insert(node.heartbeat_unix_s);
            if !node.ready {
                job.distribution.forget_stale_node(server, &node.name).await?;
                removed.push(node.name.clone());
            } else if node.heartbeat_unix_s == first_heartbeat {
                // The node is either alive or sent a heartbeat just before the snapshot; the next
                // heartbeat decides.
                has_undecided_nodes = true;
            }
        }
        if !has_undecided_nodes || !waiter.retry(job.context, "no heartbeat yet").await? {
            return Ok(removed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offline_agent_with_another_node_name_is_in_the_inventory() {
        let host = InventoryNode { names: vec!["agent1".into()], address: "10.0.0.1".into() };
        let node = |name: &str, address: &str, ready| NodeView {
            name: name.to_owned(),
            internal_ip: address.to_owned(),
            ready,
            ..NodeView::default()
        };
        let offline = node("pi", "10.0.0.1", false);
        let matches_beside = |other| host.matches(&offline, &[offline.clone(), other]);
        assert!(matches_beside(node("server1", "10.0.0.2", true)));
        assert!(!matches_beside(node("agent1", "10.0.0.3", false)));
        assert!(!matches_beside(node("reinstalled", "10.0.0.1", true)));
        assert!(!host.matches(&node("gone", "10.0.0.9", false), &[]));
    }
}
