//! Removes a server's etcd member and its Node.
//!
//! K3s removes a member itself when its Node is deleted, but that is only the fallback here. In
//! K3s 1.21, all servers send the removal at once and without a timeout (`pkg/etcd/controller.go`).
//! etcd never answers a membership change that overlaps with another, so a controller can hang and
//! keep its finalizer on the Node until that server restarts.

use std::time::{Duration, Instant};

use k3sup_rs_cluster::safety::node_of;
use k3sup_rs_kube::start_deletion;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::view::MemberView;
use serde_json::Value as Json;

use super::{POLL_INTERVAL, all_nodes, api_get, client, fetch_view, store, view};

/// The time limit of each step. K3s's controllers may first have to fail over from the removed
/// server, whose lease expires after 45 s (wrangler `leader/leader.go`).
const REMOVAL_TIME: Duration = Duration::from_secs(90);

/// Removes the named member and its node. A missing member or node is not an error.
///
/// A server that is still running restarts and rejoins within seconds of its removal. For such a
/// server, this returns as soon as the member is gone: the caller must stop it, and then delete the
/// node.
pub async fn remove(node: &K3sNode, member: &str) -> HostResult<()> {
    remove_member_and_node(node, member)
        .await
        .map_err(|reason| HostError::other(format!("cannot remove member {member}: {reason}")))
}

async fn remove_member_and_node(node: &K3sNode, member: &str) -> Result<(), String> {
    let (members, nodes) = (fetch_view(node).await?.members, all_nodes(&client(node)).await?);
    let is_running = members.iter().any(|other| other.id == member && other.healthy);
    let direct_removal = remove_from_store(node, member, &members).await;
    // Deleting the node that used to own this member would remove that node's current member.
    let Some(name) = view::owning_node(member, &nodes) else { return direct_removal };
    if is_running && direct_removal.is_ok() {
        return Ok(());
    }
    let path = format!("/api/v1/nodes/{name}");
    delete_with_retry(node, &path).await?;
    // Newer K3s releases delete this secret with the node. A reinstalled node has a different
    // password.
    let secret = format!("/api/v1/namespaces/kube-system/secrets/{name}.node-password.k3s");
    delete_with_retry(node, &secret).await?;
    let is_member_gone = || async { Ok(find_member_id(node, member).await?.is_none()) };
    if direct_removal.is_err() && !poll_until(is_member_gone).await? {
        return direct_removal;
    }
    // Wait for the deletion: a node that rejoined earlier would be deleted while running.
    let is_node_gone = || async {
        let object = client(node).find::<Json>(&path).await.map_err(|error| error.to_string())?;
        Ok(object.is_none())
    };
    if is_running || poll_until(is_node_gone).await? {
        return Ok(());
    }
    Err(format!(
        "node {name} is still being deleted; `kubectl get node {name} -o yaml` shows its finalizers"
    ))
}

/// Removes a member, if it exists, through this host's member or else through another of `members`.
async fn remove_from_store(
    node: &K3sNode,
    member: &str,
    members: &[MemberView],
) -> Result<(), String> {
    let Some(id) = find_member_id(node, member).await? else { return Ok(()) };
    // Only a member that has answered a status request has a version.
    let answers =
        |other: &&MemberView| other.id != member && other.voter && other.version.is_some();
    let is_remote = |other: &&MemberView| node_of(&other.name) != node.name;
    let nearest = members.iter().filter(answers).min_by_key(is_remote);
    let endpoint = nearest.and_then(|other| other.client_urls.first());
    let with_hint = |reason: &str| {
        format!(
            "{reason}; you can also run `etcdctl member remove` with the certificates in server/tls/etcd"
        )
    };
    let endpoint = endpoint.ok_or_else(|| with_hint("no other member responds"))?;
    // etcd refuses the change during an election, and for 5 s after a member has connected.
    let attempt = || async { store::remove(&node.data_dir, endpoint, id).await.map(|()| true) };
    poll_until(attempt).await.map(drop).map_err(|reason| with_hint(&reason))
}

/// Deletes the object at `path`, with retries. If the removed member was the leader, the API is
/// unavailable until a new leader is elected.
async fn delete_with_retry(node: &K3sNode, path: &str) -> Result<(), String> {
    let delete = || async {
        start_deletion(&client(node), path).await.map(|()| true).map_err(|error| error.to_string())
    };
    poll_until(delete).await.map(drop)
}

/// Polls `condition` until it returns `true` or [`REMOVAL_TIME`] elapses, and returns the last
/// result. Errors count as `false`, except on the last attempt.
async fn poll_until<F>(condition: impl Fn() -> F) -> Result<bool, String>
where
    F: Future<Output = Result<bool, String>>,
{
    let deadline = Instant::now() + REMOVAL_TIME;
    loop {
        match condition().await {
            Ok(true) => return Ok(true),
            result if Instant::now() > deadline => return result,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the ID of the member named `member`, or `None` if there is no such member.
async fn find_member_id(node: &K3sNode, member: &str) -> Result<Option<u64>, String> {
    let Ok(info) = api_get(&client(node), "/db/info").await else {
        // Old K3s releases do not serve this endpoint, so query the store.
        return store::member_id(&node.data_dir, member).await;
    };
    let members = info.get("members").and_then(Json::as_array);
    let member_entry = members
        .into_iter()
        .flatten()
        .find(|entry| entry.get("name").and_then(Json::as_str) == Some(member));
    Ok(member_entry.and_then(|entry| entry.get("ID").and_then(Json::as_u64)))
}
