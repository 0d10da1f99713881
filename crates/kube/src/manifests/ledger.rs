//! The list of the objects that were applied, and the fate of those that have left the inventory.

use std::collections::BTreeSet;

use k3sup_rs_cluster::protocol::{ApiError, ApiVerb};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{FIELD_MANAGER, apply_path};
use crate::Client;
use crate::discovery::{Discovery, ObjectName};

const NAME: &str = "k3sup-rs-manifests";

/// The kinds whose deletion destroys objects or data that the inventory does not describe.
const PROTECTED_KINDS: [&str; 4] =
    ["CustomResourceDefinition", "Namespace", "PersistentVolume", "PersistentVolumeClaim"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) name: ObjectName,
    /// Whether the object did not exist before it was first applied.
    pub(super) created: bool,
}

fn path() -> String {
    format!("/api/v1/namespaces/kube-system/configmaps/{NAME}")
}

pub(super) async fn read(client: &Client) -> Result<Vec<Entry>, ApiError> {
    let map = client.find::<Json>(&path()).await?.unwrap_or_default();
    let Some(text) = map.pointer("/data/objects").and_then(Json::as_str) else {
        return Ok(Vec::new());
    };
    serde_json::from_str(text).map_err(|error| {
        ApiError::other(format!("the ConfigMap kube-system/{NAME} is damaged ({error}): delete it"))
    })
}

pub(super) async fn write(client: &Client, entries: &[Entry]) -> Result<(), ApiError> {
    if entries.is_empty() {
        return client.delete(&path()).await;
    }
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": NAME, "namespace": "kube-system" },
        "data": { "objects": json!(entries).to_string() },
    });
    client.write(ApiVerb::Apply, &apply_path(&path()), &map).await.map(drop)
}

/// The fate of an object that has left the inventory.
pub(super) enum Fate {
    /// It is gone, or the inventory has it under another name.
    Forget,
    Keep(&'static str),
    Delete(String),
}

/// Decides about `entry`. `wanted_uids` are those of the objects that the inventory still has.
pub(super) async fn fate(
    client: &Client,
    discovery: &mut Discovery<'_>,
    entry: &Entry,
    wanted_uids: &BTreeSet<String>,
) -> Result<Fate, ApiError> {
    let Some(path) = discovery.path(&entry.name).await? else { return Ok(Fate::Forget) };
    let Some(object) = client.find::<Json>(&path).await? else { return Ok(Fate::Forget) };
    let managers = object.pointer("/metadata/managedFields").and_then(Json::as_array);
    let is_ours = |fields: &Json| fields.get("manager").is_some_and(|name| name == FIELD_MANAGER);
    let is_taken_over = managers.is_some_and(|managers| !managers.iter().any(is_ours));
    Ok(if wanted_uids.contains(&uid(&object)) {
        Fate::Forget
    } else if !entry.created {
        Fate::Keep("it existed before the inventory named it")
    } else if is_taken_over {
        Fate::Keep("another tool manages it now")
    } else if PROTECTED_KINDS.contains(&entry.name.kind.as_str()) {
        Fate::Keep("deleting it would delete its contents too")
    } else {
        Fate::Delete(path)
    })
}

pub(super) fn uid(object: &Json) -> String {
    object.pointer("/metadata/uid").and_then(Json::as_str).unwrap_or_default().to_owned()
}
