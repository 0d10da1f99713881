//! Operations on the host's K3s node: reading its disk state and its view of the cluster, removing
//! a member and rotating the token.
//!
//! The node is accessed as an administrator on the host would access it: the API with the
//! credentials that K3s stores there, and the store with the certificates of K3s's API server. No
//! credentials are created and nothing is left behind.

pub mod authorities;
mod disk;
mod settings;
pub mod snapshots;
mod store;
pub mod token;
mod view;
mod wal;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

pub use disk::disk;
use k3sup_rs_cluster::layout::K3sNode;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{HostError, ServiceAction};
use k3sup_rs_cluster::restore::LogEnd;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_kube::{Client, LocalTransport};
use serde_json::Value as Json;
pub use store::tls_files as store_tls_files;

/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time that K3s gets to remove a deleted node's member before the member is removed from the
/// store directly, and then again to release the node. The responsible controller may first have to
/// fail over from the lost server, whose lease expires after 45 s (wrangler `leader/leader.go`).
const REMOVAL_TIME: Duration = Duration::from_secs(90);

/// The maximum interval between a kubelet's node status reports (`nodeStatusReportFrequency`). A
/// kubelet also reports at startup and on every change.
const REPORT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The number of nodes per page. With its image list, a node is up to 30 KiB.
const PAGE_SIZE: usize = 20;

/// Returns the cluster as the host's node sees it, or `None` if the node does not respond.
pub async fn view(node: &K3sNode) -> HostResult<Option<Box<ClusterView>>> {
    Ok(fetch_view(node).await.ok().map(Box::new))
}

/// Waits until the host's node is ready. On timeout, returns the reason that it is not ready.
pub async fn wait_until_ready(node: &K3sNode, timeout_ms: u64) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_millis(timeout_ms);
    loop {
        let reason = match fetch_view(node).await {
            Ok(view) if view.ready => return Ok(()),
            Ok(view) => view.not_ready_reason.unwrap_or_else(|| "no reason given".into()),
            Err(reason) => reason,
        };
        if Instant::now() + POLL_INTERVAL > deadline {
            return Err(reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Applies [`k3sup_rs_cluster::protocol::Change::HandOverK3s`].
pub async fn transfer_leadership(node: &K3sNode) -> HostResult<()> {
    store::transfer_leadership(&node.data_dir).await.map_err(|reason| {
        HostError::other(format!("cannot transfer leadership to another server: {reason}"))
    })
}

/// Handles [`k3sup_rs_cluster::protocol::Read::K3sLogEnd`]. Blocks the thread.
pub fn log_end(data_dir: &str) -> HostResult<Option<LogEnd>> {
    let to_host_error =
        |error: std::io::Error| HostError::io("read the etcd write-ahead log in", data_dir, &error);
    wal::log_end(std::path::Path::new(data_dir)).map_err(to_host_error)
}

/// Handles [`k3sup_rs_cluster::protocol::Read::K3sStoreHash`].
pub async fn store_hash(data_dir: &str, revision: i64) -> HostResult<(i64, u32)> {
    let to_host_error =
        |reason: String| HostError::other(format!("cannot get the store hash: {reason}"));
    store::hash(data_dir, revision).await.map_err(to_host_error)
}

async fn fetch_view(node: &K3sNode) -> Result<ClusterView, String> {
    let nodes = if node.is_server {
        all_nodes(node).await
    } else {
        api_get(node, &format!("/api/v1/nodes/{}", node.name))
            .await
            .map(|node_object| vec![node_object])
    };
    // An etcd-only server, whose `duties` (the components that it runs) exclude the API server,
    // starts before any API server exists.
    let no_api = nodes.is_err() && !node.duties.api;
    let nodes = if no_api { Vec::new() } else { nodes? };
    let mut responses = view::K3sResponses {
        nodes,
        ca_hash: disk::ca_hash(&node.data_dir),
        no_api,
        kubelet_start: kubelet_start(&node.data_dir).filter(|start| is_recent(*start)),
        ..Default::default()
    };
    if node.is_server {
        // K3s releases before 2022 deny this endpoint to administrators, so fall back to the store.
        // Node annotations are no alternative: they also list members that existed only in a
        // snapshot.
        responses.members = match api_get(node, "/db/info").await {
            Ok(info) => Some(info),
            Err(_) => store::members(&node.data_dir).await.ok(),
        };
        let members = view::members(&responses);
        responses.health = store::health(&node.data_dir, &members).await;
    }
    Ok(view::view(node, &responses))
}

/// The time at which this executor last stopped or restarted a K3s service, in seconds since the
/// Unix epoch.
static LAST_STOP_UNIX_S: AtomicU64 = AtomicU64::new(0);

/// Records that `action` is about to be applied to the service `name`.
pub fn record_service_action(name: &str, action: ServiceAction) {
    let is_k3s = name == "k3s" || name.starts_with("k3s-");
    if is_k3s && matches!(action, ServiceAction::Stop | ServiceAction::Restart) {
        LAST_STOP_UNIX_S.store(k3sup_rs_executor::files::unix_ms() / 1000, Ordering::Relaxed);
    }
}

/// Returns the earliest possible start time of the current kubelet. With OpenRC, and with the agent
/// units of older installers, a restart returns before it is visible on disk.
fn kubelet_start(data_dir: &str) -> Option<u64> {
    disk::kubelet_start(data_dir)
        .map(|written_unix_s| written_unix_s.max(LAST_STOP_UNIX_S.load(Ordering::Relaxed)))
}

/// Returns whether `unix_s` is within the last [`REPORT_INTERVAL`] by the host's clock. Returns
/// `false` if the clock has since been set back.
fn is_recent(unix_s: u64) -> bool {
    let then = UNIX_EPOCH + Duration::from_secs(unix_s);
    then.elapsed().is_ok_and(|since| since < REPORT_INTERVAL)
}

async fn all_nodes(node: &K3sNode) -> Result<Vec<Json>, String> {
    let mut nodes = Vec::new();
    let mut continue_param = String::new();
    loop {
        let mut page =
            api_get(node, &format!("/api/v1/nodes?limit={PAGE_SIZE}{continue_param}")).await?;
        if let Some(items) = page.get_mut("items").and_then(Json::as_array_mut) {
            nodes.append(items);
        }
        match page.pointer("/metadata/continue").and_then(Json::as_str) {
            // The token is URL-safe base64, so it needs no escaping.
            Some(token) if !token.is_empty() => continue_param = format!("&continue={token}"),
            _ => return Ok(nodes),
        }
    }
}

/// Returns a client with the credentials of `node`.
fn client(node: &K3sNode) -> Client {
    Client::new(LocalTransport::open(&node.api()))
}

/// Sends a GET request to the API server on this host.
async fn api_get(node: &K3sNode, path: &str) -> Result<Json, String> {
    client(node).get(path).await.map_err(|error| error.to_string())
}

/// Deletes the object at `path`, with retries. If the removed member was the leader, the API is
/// unavailable until a new leader is elected.
async fn delete_with_retry(node: &K3sNode, path: &str) -> Result<(), String> {
    let delete = || async {
        client(node).delete(path).await.map(|()| true).map_err(|error| error.to_string())
    };
    poll_until(REMOVAL_TIME, delete).await.map(drop)
}

/// Removes the named member and its node. K3s removes a member when its node is deleted. A missing
/// member or node is not an error.
pub async fn remove(node: &K3sNode, member: &str) -> HostResult<()> {
    let to_host_error =
        |reason: String| HostError::other(format!("cannot remove member {member}: {reason}"));
    let nodes = all_nodes(node).await.map_err(to_host_error)?;
    let Some(name) = view::owning_node(member, &nodes) else {
        // Deleting the node that used to own this member would remove that node's current member.
        return remove_from_store(node, member).await.map_err(to_host_error);
    };
    // A K3s finalizer holds the node until its member is removed.
    delete_with_retry(node, &format!("/api/v1/nodes/{name}")).await.map_err(to_host_error)?;
    // Newer K3s releases delete this secret with the node. A reinstalled node has a different
    // password.
    let secret = format!("/api/v1/namespaces/kube-system/secrets/{name}.node-password.k3s");
    delete_with_retry(node, &secret).await.map_err(to_host_error)?;
    let removal =
        poll_until(REMOVAL_TIME, || async { Ok(find_member_id(node, member).await?.is_none()) });
    if !removal.await.map_err(to_host_error)? {
        remove_from_store(node, member).await.map_err(to_host_error)?;
    }
    // Wait for the deletion: a node that rejoined earlier would be deleted while running.
    let is_named = |node_object: &Json| {
        node_object.pointer("/metadata/name").and_then(Json::as_str) == Some(name)
    };
    let removal =
        poll_until(REMOVAL_TIME, || async { Ok(!all_nodes(node).await?.iter().any(is_named)) });
    if removal.await.map_err(to_host_error)? {
        return Ok(());
    }
    Err(to_host_error(format!("node {name} is still being deleted"))
        .hint("`kubectl describe node` shows the finalizer that blocks the deletion"))
}

/// Removes a member directly from the store, if it exists.
async fn remove_from_store(node: &K3sNode, member: &str) -> Result<(), String> {
    let Some(member_id) = find_member_id(node, member).await? else { return Ok(()) };
    let manual_hint =
        "you can also run `etcdctl member remove` with the certificates in server/tls/etcd";
    store::remove(&node.data_dir, member_id)
        .await
        .map_err(|reason| format!("{reason}; {manual_hint}"))
}

/// Polls `condition` until it returns `true` or `timeout` elapses, and returns the last result.
/// Errors count as `false`, except on the last attempt.
async fn poll_until<F>(timeout: Duration, condition: impl Fn() -> F) -> Result<bool, String>
where
    F: Future<Output = Result<bool, String>>,
{
    let deadline = Instant::now() + timeout;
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
    let Ok(info) = api_get(node, "/db/info").await else {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_counts_before_it_is_visible_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("agent")).unwrap();
        let file = std::fs::File::create(dir.path().join("agent/kubelet.kubeconfig")).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        record_service_action("k3s-agent", ServiceAction::Restart);
        assert!(kubelet_start(dir.path().to_str().unwrap()).is_some_and(is_recent));
    }
}
