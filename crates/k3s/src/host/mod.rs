//! The host's K3s node: what its disk says, how the cluster looks to it, removing a member, and a new
//! token.
//!
//! It is asked as a person on the host would: the API with the credentials that K3s keeps
//! there, and the store with the certificates that K3s's own apiserver uses. Nothing is made for it
//! and nothing is left behind.

mod api;
pub mod authorities;
mod disk;
pub mod pods;
mod settings;
pub mod snapshots;
mod store;
pub mod token;
mod view;
mod wal;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::Value as Json;

use k3sup_rs_cluster::layout::K3sNode;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_executor::commands;
use k3sup_rs_cluster::protocol::error::HostResult;
use k3sup_rs_cluster::protocol::{CommandSpec, HostError, ServiceAction};

use k3sup_rs_cluster::restore::LogEnd;

pub use disk::disk;
pub use store::tls_files as store_tls_files;

/// How long one question to the API may take, in milliseconds; the process may be slow to start.
const ASK_TIMEOUT_MS: u64 = 30_000;

/// How often readiness is asked for while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long K3s may take to remove the member of a deleted node before the store is told itself, and then to
/// let go of the node. The controller that does it may have to be taken over from the server that is
/// gone: its lease ends after 45 s (wrangler `leader/leader.go`).
const REMOVAL_TIME: Duration = Duration::from_secs(90);

/// A kubelet tells how its node is when it starts, at each change, and this often at least (kubelet's
/// `nodeStatusReportFrequency`).
const REPORT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Nodes in one answer: with their lists of images they are up to 30 KiB each.
const PAGE: usize = 20;

/// The cluster as the host's node sees it; `None` when none answers.
pub async fn view(node: &K3sNode) -> HostResult<Option<Box<ClusterView>>> {
    Ok(look(node).await.ok().map(Box::new))
}

/// Waits until the host's node is ready or the time is over: then says why it is not.
pub async fn ready(node: &K3sNode, timeout_ms: u64) -> Result<(), String> {
    let end = Instant::now() + Duration::from_millis(timeout_ms);
    loop {
        let reason = match look(node).await {
            Ok(view) if view.ready => return Ok(()),
            Ok(view) => view.not_ready_reason.unwrap_or_else(|| "it gives no reason".into()),
            Err(reason) => reason,
        };
        if Instant::now() + POLL_INTERVAL > end {
            return Err(reason);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes [`k3sup_rs_cluster::protocol::Change::HandOverK3s`].
pub async fn hand_over(node: &K3sNode) -> HostResult<()> {
    store::hand_over(&node.data_dir)
        .await
        .map_err(|why| HostError::other(format!("no other server takes over: {why}")))
}

/// To [`k3sup_rs_cluster::protocol::Read::K3sLogEnd`]. Blocks.
pub fn log_end(data_dir: &str) -> HostResult<Option<LogEnd>> {
    let failed = |error: std::io::Error| HostError::io("read the log of", data_dir, &error);
    wal::log_end(std::path::Path::new(data_dir)).map_err(failed)
}

/// To [`k3sup_rs_cluster::protocol::Read::K3sStoreHash`].
pub async fn store_hash(data_dir: &str, revision: i64) -> HostResult<(i64, u32)> {
    let failed =
        |why: String| HostError::other(format!("cannot ask the store for its hash: {why}"));
    store::hash(data_dir, revision).await.map_err(failed)
}

async fn look(node: &K3sNode) -> Result<ClusterView, String> {
    let nodes = if node.is_server {
        all_nodes(node).await
    } else {
        raw(node, &format!("/api/v1/nodes/{}", node.name)).await.map(|own| vec![own])
    };
    // A server that only keeps the store comes up before there is an API.
    let no_api = nodes.is_err() && !node.duties.api;
    let nodes = if no_api { Vec::new() } else { nodes? };
    let mut seen = view::Seen {
        nodes,
        ca_hash: disk::ca_hash(&node.data_dir),
        no_api,
        kubelet_start: kubelet_start(&node.data_dir).filter(|start| is_recent(*start)),
        ..Default::default()
    };
    if node.is_server {
        // Before 2022 it is refused to administrators: then the store itself is asked. Nodes' annotations would
        // also name members that only a snapshot knew.
        seen.members = match raw(node, "/db/info").await {
            Ok(info) => Some(info),
            Err(_) => store::members(&node.data_dir).await.ok(),
        };
        let members = view::members(&seen);
        seen.health = store::health(&node.data_dir, &members).await;
    }
    Ok(view::view(node, &seen))
}

/// When this executor last ended a service of K3s's, in seconds since 1970.
static ENDED: AtomicU64 = AtomicU64::new(0);

/// Notes what is about to be done with the service `name`.
pub fn note(name: &str, action: ServiceAction) {
    let is_k3s = name == "k3s" || name.starts_with("k3s-");
    if is_k3s && matches!(action, ServiceAction::Stop | ServiceAction::Restart) {
        ENDED.store(k3sup_rs_executor::files::unix_ms() / 1000, Ordering::Relaxed);
    }
}

/// When the present kubelet started, at the earliest. With OpenRC, and with the agents' units of older
/// installers, a restart is over before the disk tells of it.
fn kubelet_start(data_dir: &str) -> Option<u64> {
    disk::kubelet_start(data_dir).map(|written| written.max(ENDED.load(Ordering::Relaxed)))
}

/// Whether it was within [`REPORT_INTERVAL`], by the host's clock. One that was set back meanwhile says no.
fn is_recent(unix_s: u64) -> bool {
    let then = UNIX_EPOCH + Duration::from_secs(unix_s);
    then.elapsed().is_ok_and(|since| since < REPORT_INTERVAL)
}

async fn all_nodes(node: &K3sNode) -> Result<Vec<Json>, String> {
    let mut nodes = Vec::new();
    let mut after = String::new();
    loop {
        let mut page = raw(node, &format!("/api/v1/nodes?limit={PAGE}{after}")).await?;
        if let Some(items) = page.get_mut("items").and_then(Json::as_array_mut) {
            nodes.append(items);
        }
        match page.pointer("/metadata/continue").and_then(Json::as_str) {
            // It is base64 for URLs.
            Some(token) if !token.is_empty() => after = format!("&continue={token}"),
            _ => return Ok(nodes),
        }
    }
}

/// A GET of the API server that listens on this host.
async fn raw(node: &K3sNode, path: &str) -> Result<Json, String> {
    api::get(node, path).await
}

async fn kubectl(node: &K3sNode, args: &[&str]) -> Result<String, String> {
    kubectl_with_input(node, args, None).await
}

async fn kubectl_with_input(
    node: &K3sNode,
    args: &[&str],
    stdin: Option<bytes::Bytes>,
) -> Result<String, String> {
    for needed in [&node.binary, &node.kubeconfig] {
        if !std::path::Path::new(needed).exists() {
            return Err(format!("{needed} is not there"));
        }
    }
    // It keeps what it learned of the API in the home directory otherwise, also of who asks once.
    let first = [
        &node.binary,
        "kubectl",
        "--kubeconfig",
        &node.kubeconfig,
        "--request-timeout=10s",
        "--cache-dir=/dev/null",
    ];
    let argv = first.iter().chain(args).map(ToString::to_string).collect();
    let spec = CommandSpec { argv, stdin, timeout_ms: ASK_TIMEOUT_MS, ..CommandSpec::default() };
    let output = commands::run(&spec).await.map_err(|error| error.message)?;
    if output.status == 0 && !output.timed_out && !output.truncated {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let said = said.trim().lines().next_back().unwrap_or_default();
    Err(match (output.timed_out, output.truncated, said) {
        (true, ..) => "the API server does not answer in time".to_owned(),
        (_, true, _) => "the API server answers too much".to_owned(),
        (.., "") => format!("kubectl ended with status {}", output.status),
        (.., said) => said.to_owned(),
    })
}

/// A `kubectl` that may be repeated, until it succeeds: when the member that goes was the leader, the API does not
/// answer until there is another.
async fn insist(node: &K3sNode, args: &[&str]) -> Result<(), String> {
    within(REMOVAL_TIME, || async { kubectl(node, args).await.map(|_| true) }).await.map(drop)
}

/// Removes a member (by its name) with its node: K3s removes the member of a node that is deleted.
/// What is not there is fine.
pub async fn remove(node: &K3sNode, member: &str) -> HostResult<()> {
    let failed = |why: String| HostError::other(format!("cannot remove member {member}: {why}"));
    let nodes = all_nodes(node).await.map_err(failed)?;
    let Some(name) = view::owner(member, &nodes) else {
        // To delete the node that it was of would remove the member which that has now.
        return remove_from_store(node, member).await.map_err(failed);
    };
    // A finalizer of K3s's holds the node until its member is removed.
    let delete = ["delete", "node", name, "--ignore-not-found", "--wait=false"];
    insist(node, &delete).await.map_err(failed)?;
    // Newer K3s does it with the node. The password of the new life is another one.
    let secret = format!("{name}.node-password.k3s");
    let forget = ["-n", "kube-system", "delete", "secret", &secret, "--ignore-not-found"];
    insist(node, &forget).await.map_err(failed)?;
    let gone = within(REMOVAL_TIME, || async { Ok(number_of(node, member).await?.is_none()) });
    if !gone.await.map_err(failed)? {
        remove_from_store(node, member).await.map_err(failed)?;
    }
    // A node that came back before would be deleted while it runs.
    let is_named =
        |found: &Json| found.pointer("/metadata/name").and_then(Json::as_str) == Some(name);
    let gone = within(REMOVAL_TIME, || async { Ok(!all_nodes(node).await?.iter().any(is_named)) });
    if gone.await.map_err(failed)? {
        return Ok(());
    }
    Err(failed(format!("node {name} is still being deleted"))
        .hint("`kubectl describe node` names the finalizer that holds it"))
}

/// Tells the store itself to remove a member, if it has it.
async fn remove_from_store(node: &K3sNode, member: &str) -> Result<(), String> {
    let Some(number) = number_of(node, member).await? else { return Ok(()) };
    let by_hand = "`etcdctl member remove` with the certificates in server/tls/etcd does it, too";
    store::remove(&node.data_dir, number).await.map_err(|why| format!("{why}; {by_hand}"))
}

/// Asks until it is so or the time is over; gives which. An answer that fails counts as a no, the last one
/// does not.
async fn within<F>(time: Duration, is_so: impl Fn() -> F) -> Result<bool, String>
where
    F: Future<Output = Result<bool, String>>,
{
    let end = Instant::now() + time;
    loop {
        match is_so().await {
            Ok(true) => return Ok(true),
            answer if Instant::now() > end => return answer,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// The number of the member called `member`; `None` when there is none.
async fn number_of(node: &K3sNode, member: &str) -> Result<Option<u64>, String> {
    let Ok(info) = raw(node, "/db/info").await else {
        // An old K3s does not tell; the store does.
        return store::number(&node.data_dir, member).await;
    };
    let members = info.get("members").and_then(Json::as_array);
    let found = members
        .into_iter()
        .flatten()
        .find(|entry| entry.get("name").and_then(Json::as_str) == Some(member));
    Ok(found.and_then(|entry| entry.get("ID").and_then(Json::as_u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_counts_before_the_disk_tells_of_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("agent")).unwrap();
        let file = std::fs::File::create(dir.path().join("agent/kubelet.kubeconfig")).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
        note("k3s-agent", ServiceAction::Restart);
        assert!(kubelet_start(dir.path().to_str().unwrap()).is_some_and(is_recent));
    }
}
