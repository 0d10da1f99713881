//! The peer URL of this host's etcd member. K3s does not start while it differs from the node's
//! address (`pkg/etcd/etcd.go`, `Test`).

use std::fs::{self, File};
use std::path::Path;

use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_store::store::bolt::{BoltError, Database};
use serde_json::Value as Json;

/// Returns the URL in the member's database, if it can be read. Blocks the thread.
pub fn recorded(store_dir: &str) -> Option<String> {
    let store_dir = Path::new(store_dir);
    let name = fs::read_to_string(store_dir.join("name")).ok()?;
    let file = File::open(store_dir.join("member/snap/db")).ok()?;
    let mut database = Database::open(&file, file.metadata().ok()?.len()).ok()?;
    let bucket = database.buckets().ok()?.into_iter().find(|bucket| bucket.name == b"members")?;
    let mut members: Vec<Json> = Vec::new();
    let collect = |_: &[u8], value: &[u8]| {
        members.extend(serde_json::from_slice::<Json>(value));
        Ok::<(), BoltError>(())
    };
    database.pairs(&bucket, collect).ok()?;
    let is_own = |member: &&Json| member.get("name").and_then(Json::as_str) == Some(name.trim());
    members.iter().find(is_own)?.pointer("/peerURLs/0")?.as_str().map(str::to_owned)
}

/// Sets the URL of the running member. Fails unless it is the only member.
pub async fn set(data_dir: &str, url: String) -> HostResult<()> {
    super::store::update_only_member(data_dir, url)
        .await
        .map_err(|reason| HostError::other(format!("cannot set the peer URL: {reason}")))
}
