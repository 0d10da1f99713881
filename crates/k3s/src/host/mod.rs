//! Operations on the host's K3s node: reading its disk state and its view of the cluster, removing
//! a member and rotating the token.
//!
//! The node is accessed as an administrator on the host would access it: the API with the
//! credentials that K3s stores there, and the store with the certificates of K3s's API server. No
//! credentials are created and nothing is left behind.

pub mod authorities;
mod disk;
pub mod peer_url;
mod removal;
mod settings;
pub mod snapshots;
pub(crate) mod store;
pub mod token;
mod view;
mod wal;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

pub use disk::disk;
use k3sup_rs_cluster::restore::LogEnd;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{HostError, ServiceAction};
pub use removal::remove;
use serde_json::Value as Json;
pub use store::{kine_socket, tls_files as store_tls_files};

/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum interval between a kubelet's node status reports (`nodeStatusReportFrequency`). A
/// kubelet also reports at startup and on every change.
const REPORT_INTERVAL: Duration = Duration::from_mins(5);

/// The path of the Leases that kubelets renew.
const NODE_LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// When the leader hangs or loses power, the election takes up to 10 s, and etcd 3.4 may block reads
/// for another 15 s. Each request waits for 10 s.
const ELECTION_RETRIES: usize = 2;

/// The number of nodes per page. With its image list, a node is up to 30 KiB.
const PAGE_SIZE: usize = 20;

/// Returns the cluster as the host's node sees it, or `None` if the node does not respond.
pub async fn view(node: &K3sNode) -> HostResult<Option<Box<ClusterView>>> {
    let mut view = fetch_view(node).await;
    for _ in 0..ELECTION_RETRIES {
        if view.is_ok() || !node.is_server || !store::has_leader(&node.data_dir).await {
            break;
        }
        view = fetch_view(node).await;
    }
    Ok(view.ok().map(Box::new))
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

/// Applies [`k3sup_rs_protocol::Change::HandOverK3s`].
pub async fn transfer_leadership(node: &K3sNode) -> HostResult<()> {
    store::transfer_leadership(&node.data_dir).await.map_err(|reason| {
        HostError::other(format!("cannot transfer leadership to another server: {reason}"))
    })
}

/// Handles [`k3sup_rs_protocol::Read::K3sLogEnd`]. Blocks the thread.
pub fn log_end(data_dir: &str) -> HostResult<Option<LogEnd>> {
    let to_host_error =
        |error: std::io::Error| HostError::io("read the etcd write-ahead log in", data_dir, &error);
    wal::log_end(std::path::Path::new(data_dir)).map_err(to_host_error)
}

/// Handles [`k3sup_rs_protocol::Read::K3sStoreHash`].
pub async fn store_hash(data_dir: &str, revision: i64) -> HostResult<(i64, u32)> {
    let to_host_error =
        |reason: String| HostError::other(format!("cannot get the store hash: {reason}"));
    store::hash(data_dir, revision).await.map_err(to_host_error)
}

async fn fetch_view(node: &K3sNode) -> Result<ClusterView, String> {
    let client = &client(node);
    let nodes = if node.is_server {
        all_nodes(client).await
    } else {
        api_get(client, &format!("/api/v1/nodes/{}", node.name))
            .await
            .map(|node_object| vec![node_object])
    };
    // An etcd-only server, whose `duties` (the components that it runs) exclude the API server,
    // starts before any API server exists.
    let (nodes, api_error) = match nodes {
        Err(error) if !node.duties.api => (Vec::new(), Some(error)),
        nodes => (nodes?, None),
    };
    let mut responses = view::K3sResponses {
        nodes,
        ca_hash: disk::ca_hash(&node.data_dir),
        no_api: api_error.is_some(),
        kubelet_start: kubelet_start(&node.data_dir).filter(|start| is_recent(*start)),
        ..Default::default()
    };
    if let Some(start) = responses.kubelet_start
        && view::omits_first_report(&responses.nodes, &node.name)
        && let Ok(lease) = api_get(client, &format!("{NODE_LEASES}/{}", node.name)).await
        && view::has_checked_status(&lease, start)
    {
        responses.kubelet_start = None;
    }
    if node.is_server {
        // K3s releases before 2022 deny this endpoint to administrators, so fall back to the store.
        // Node annotations are no alternative: they also list members that existed only in a
        // snapshot.
        responses.members = match api_get(client, "/db/info").await {
            Ok(info) => Some(info),
            Err(_) => store::members(&node.data_dir).await.ok(),
        };
        // Like any other server, one of which nothing responds has no view.
        if let (Some(error), None) = (api_error, &responses.members) {
            return Err(format!("its etcd does not respond, and neither does the API: {error}"));
        }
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

async fn all_nodes(client: &Client) -> Result<Vec<Json>, String> {
    let mut nodes = Vec::new();
    let mut continue_param = String::new();
    loop {
        let mut page =
            api_get(client, &format!("/api/v1/nodes?limit={PAGE_SIZE}{continue_param}")).await?;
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
async fn api_get(client: &Client, path: &str) -> Result<Json, String> {
    client.get(path).await.map_err(|error| error.to_string())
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
