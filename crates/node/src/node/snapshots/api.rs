//! `POST /db/snapshot`: the K3s-compatible API for snapshot operations.

use std::path::PathBuf;

use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_store::raft::api::RaftStatus;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::manager::{SnapshotManager, SnapshotManagerError, SnapshotOptions, SnapshotOutcome};
use crate::node::config::S3Config;

/// A snapshot request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotRequest {
    /// The operation to perform.
    pub operation: SnapshotOperation,
    /// The base name of a new snapshot, or the names to delete.
    pub name: Vec<String>,
    /// Directory on the server.
    pub dir: Option<String>,
    /// Whether to compress the snapshot as a zip archive.
    pub compress: Option<bool>,
    /// The number of snapshots to keep.
    pub retention: Option<usize>,
    /// The S3 settings; defaults to the server's.
    pub s3: Option<S3Config>,
    /// Whether to skip S3, regardless of the server's settings.
    pub without_s3: bool,
}

/// A snapshot operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotOperation {
    /// Take a snapshot.
    Save,
    /// List the snapshots.
    #[default]
    List,
    /// Delete the snapshots that exceed the retention.
    Prune,
    /// Delete the named snapshots.
    Delete,
}

/// The response to every operation except a list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotApiResponse {
    /// Names of new snapshots.
    pub created: Vec<String>,
    /// Names of deleted snapshots.
    pub deleted: Vec<String>,
    /// Non-fatal problems. K3s has no such field.
    pub problems: Vec<String>,
    /// The full metadata of the new snapshots. K3s has no such field.
    pub snapshots: Vec<SnapshotView>,
}

/// The response to a list request: K3s's format, plus the full metadata.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotList {
    /// `List`.
    pub kind: String,
    /// `v1`.
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// Always empty.
    pub metadata: Json,
    /// K3s's `ETCDSnapshotFile`s.
    pub items: Vec<Json>,
    /// The full metadata of the same snapshots. K3s has no such field.
    pub snapshots: Vec<SnapshotView>,
    /// Errors from locations that could not be listed. K3s has no such field.
    pub problems: Vec<String>,
}

/// Performs the requested operation and returns the response as JSON.
///
/// # Errors
/// Returns the error of the underlying operation.
pub async fn handle_request(
    manager: &SnapshotManager,
    request: SnapshotRequest,
    status: &RaftStatus,
) -> Result<Json, SnapshotManagerError> {
    let s3 = match (request.without_s3, request.s3) {
        (true, _) => Some(None),
        (false, Some(s3)) => Some(Some(s3)),
        (false, None) => None,
    };
    let base = match request.operation {
        SnapshotOperation::Delete => None,
        _ => request.name.first().filter(|name| !name.is_empty()).cloned(),
    };
    let dir = request.dir.filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let options = SnapshotOptions { base, dir, compress: request.compress, s3 };
    let outcome = match request.operation {
        SnapshotOperation::List => {
            let (snapshots, problems) = manager.list(&options).await?;
            return to_json(&list(snapshots, problems));
        }
        // As in K3s, saving never prunes, even if a retention is given.
        SnapshotOperation::Save => manager.save(&options, status).await?,
        SnapshotOperation::Prune => manager.prune(request.retention, &options).await?,
        SnapshotOperation::Delete => manager.delete(&request.name, &options).await?,
    };
    let SnapshotOutcome { created, deleted, problems } = outcome;
    let mut names: Vec<String> = created.iter().map(|view| view.name.clone()).collect();
    names.dedup();
    to_json(&SnapshotApiResponse { created: names, deleted, problems, snapshots: created })
}

fn to_json<T: Serialize>(value: &T) -> Result<Json, SnapshotManagerError> {
    serde_json::to_value(value)
        .map_err(|error| SnapshotManagerError::Disk(std::io::Error::other(error)))
}

/// Builds a list in K3s's format.
pub fn list(snapshots: Vec<SnapshotView>, problems: Vec<String>) -> SnapshotList {
    SnapshotList {
        kind: "List".to_owned(),
        api_version: "v1".to_owned(),
        metadata: json!({}),
        items: snapshots.iter().map(item).collect(),
        snapshots,
        problems,
    }
}

fn item(view: &SnapshotView) -> Json {
    let in_s3 = view.location.starts_with("s3://");
    let location_kind = if in_s3 { "s3" } else { "local" };
    let mut item = json!({
        "kind": "ETCDSnapshotFile",
        "apiVersion": "k3s.cattle.io/v1",
        "metadata": { "name": format!("{location_kind}-{}", view.name) },
        "spec": {
            "snapshotName": view.name,
            "nodeName": if in_s3 { "s3" } else { view.node.as_str() },
            "location": view.location,
        },
        "status": {
            "size": view.bytes,
            "creationTime": rfc3339(view.created_unix_s),
            "readyToUse": view.problem.is_none(),
        },
    });
    if let (Some(problem), Some(status)) = (&view.problem, item.get_mut("status")) {
        status["error"] = json!({ "message": problem });
    }
    item
}

/// Formats a time as K3s does.
pub fn rfc3339(unix_s: u64) -> String {
    let time = i64::try_from(unix_s).ok().and_then(|s| chrono::DateTime::from_timestamp(s, 0));
    time.map_or_default(|time| time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
}
