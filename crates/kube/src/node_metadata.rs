//! Keeps the labels and taints of nodes equal to the inventory's.
//!
//! Two annotations list the labels and taints that the inventory has set. Only those are ever
//! removed, so that other tools and people can set their own.

pub(crate) mod successors;

use std::fmt::Write as _;

use k3sup_rs_protocol::{ApiError, NodeMetadata, ObjectChange, ObjectChangeKind};
use serde_json::{Map, Value as Json, json};
pub use successors::{Successor, forget_successor, save_node_metadata};

use crate::cluster_objects::NODES;
use crate::json::items;
use crate::objects::Node;
use crate::{Client, escape};

const OWNED_LABELS: &str = "k3sup-rs/labels";
const OWNED_TAINTS: &str = "k3sup-rs/taints";

pub(crate) fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{}", escape(name))
}

/// Returns the keys of the labels that the inventory has given `node`.
pub(crate) fn owned_labels(node: &Node) -> impl Iterator<Item = &str> {
    node.metadata.annotations.get(OWNED_LABELS).into_iter().flat_map(|it| it.split(','))
}

/// Returns the changes to the nodes that exist.
pub(crate) async fn plan(
    client: &Client,
    desired: &[NodeMetadata],
) -> Result<Vec<ObjectChange>, ApiError> {
    let (nodes, records) =
        futures::try_join!(client.list::<Json>(NODES), successors::read(client))?;
    let handovers = successors::due(records, &nodes, desired);
    let change = |node: &Json| {
        let name = node.pointer("/metadata/name")?.as_str()?;
        let (mut edited, mut is_successor) = (edited(node, desired), false);
        for handover in handovers.iter().filter(|it| it.successor == name) {
            handover.record.add_to(&mut edited);
            is_successor = true;
        }
        let (before, after) = (summary(node), summary(&edited));
        let kind =
            if before == after { ObjectChangeKind::Record } else { ObjectChangeKind::Update };
        let object = format!("Node {name}");
        (is_successor || edited != *node).then_some(ObjectChange {
            object,
            kind,
            before: Some(before),
            after: Some(after),
        })
    };
    Ok(nodes.iter().filter_map(change).collect())
}

pub(crate) async fn apply(client: &Client, desired: &[NodeMetadata]) -> Result<(), ApiError> {
    for metadata in desired {
        client.update(&node_path(&metadata.name), |node| edit(node, metadata)).await?;
    }
    Box::pin(successors::hand_over(client, desired)).await
}

/// Returns `node` with its entry of `desired`, if it has one.
pub(crate) fn edited(node: &Json, desired: &[NodeMetadata]) -> Json {
    let (name, mut edited) = (node.pointer("/metadata/name").and_then(Json::as_str), node.clone());
    if let Some(metadata) = desired.iter().find(|it| Some(it.name.as_str()) == name) {
        edit(&mut edited, metadata);
    }
    edited
}

/// Returns the labels and taints that turn the edited node `new` back into `old`.
pub(crate) fn reverting(old: &Node, new: &Node) -> NodeMetadata {
    let is_owned = |annotation: &str, id: &str| {
        let lists = [old, new].map(|node| node.metadata.annotations.get(annotation));
        lists.into_iter().flatten().any(|list| list.split(',').any(|it| it == id))
    };
    let mut labels = old.metadata.labels.clone();
    labels.retain(|key, _| is_owned(OWNED_LABELS, key));
    let taints = old.spec.taints.iter();
    let taints = taints.filter(|it| is_owned(OWNED_TAINTS, &format!("{}:{}", it.key, it.effect)));
    let taints = taints.map(|it| format!("{}={}:{}", it.key, it.value, it.effect)).collect();
    NodeMetadata { name: old.metadata.name.clone(), labels, taints }
}

/// Returns the items that `annotation` lists.
fn owned(node: &Json, annotation: &str) -> Vec<String> {
    let text = node.pointer("/metadata/annotations").and_then(|all| all.get(annotation)?.as_str());
    text.unwrap_or_default().split(',').map(str::to_owned).collect()
}

fn edit(node: &mut Json, desired: &NodeMetadata) {
    let (owned_labels, owned_taints) = (owned(node, OWNED_LABELS), owned(node, OWNED_TAINTS));
    let listed = |names: Vec<String>| Some(names.join(",")).filter(|text| !text.is_empty());

    edit_map(node, "labels", |labels| {
        labels.retain(|key, _| !owned_labels.contains(key) || desired.labels.contains_key(key));
        labels
            .extend(desired.labels.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
    });
    set_annotation(node, OWNED_LABELS, listed(desired.labels.keys().cloned().collect()));

    let wanted: Vec<Json> = desired.taints.iter().map(|taint| parse_taint(taint)).collect();
    let current = taints(node).to_vec();
    let is_same = |one: &Json, other: &Json| taint_text(one) == taint_text(other);
    let stays = |taint: &&Json| {
        let is_replaced = wanted.iter().any(|other| taint_id(other) == taint_id(taint));
        wanted.iter().any(|other| is_same(taint, other))
            || !(is_replaced || owned_taints.contains(&taint_id(taint)))
    };
    let added = wanted.iter().filter(|taint| !current.iter().any(|other| is_same(taint, other)));
    let updated: Vec<Json> = current.iter().filter(stays).chain(added).cloned().collect();
    if let Some(spec) =
        node.get_mut("spec").and_then(Json::as_object_mut).filter(|_| updated != current)
    {
        spec.insert("taints".to_owned(), updated.into());
    }
    set_annotation(node, OWNED_TAINTS, listed(wanted.iter().map(taint_id).collect()));
}

/// Sets an annotation, or removes it if `value` is `None`.
pub(crate) fn set_annotation(object: &mut Json, key: &str, value: Option<String>) {
    edit_map(object, "annotations", |annotations| match value {
        Some(value) => drop(annotations.insert(key.to_owned(), value.into())),
        None => drop(annotations.shift_remove(key)),
    });
}

/// Edits a mapping in the object's metadata, without adding one that stays empty.
fn edit_map(object: &mut Json, field: &str, edit: impl FnOnce(&mut Map<String, Json>)) {
    let Some(metadata) = object.get_mut("metadata").and_then(Json::as_object_mut) else { return };
    let mut map = metadata.get(field).and_then(Json::as_object).cloned().unwrap_or_default();
    edit(&mut map);
    if !map.is_empty() || metadata.contains_key(field) {
        metadata.insert(field.to_owned(), map.into());
    }
}

fn taints(node: &Json) -> &[Json] {
    items(node, "/spec/taints")
}

fn parse_taint(text: &str) -> Json {
    let (pair, effect) = text.rsplit_once(':').unwrap_or((text, ""));
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    json!({ "key": key, "value": value, "effect": effect })
}

fn field<'a>(taint: &'a Json, name: &str) -> &'a str {
    taint.get(name).and_then(Json::as_str).unwrap_or_default()
}

/// Returns the key and the effect, which identify a taint.
fn taint_id(taint: &Json) -> String {
    format!("{}:{}", field(taint, "key"), field(taint, "effect"))
}

fn taint_text(taint: &Json) -> String {
    match field(taint, "value") {
        "" => taint_id(taint),
        value => format!("{}={value}:{}", field(taint, "key"), field(taint, "effect")),
    }
}

/// Returns the labels and taints, one per line.
fn summary(node: &Json) -> String {
    let labels = node.pointer("/metadata/labels").and_then(Json::as_object).into_iter().flatten();
    let labels =
        labels.map(|(key, value)| format!("label {key}={}", value.as_str().unwrap_or_default()));
    let mut lines: Vec<String> = labels
        .chain(taints(node).iter().map(|taint| format!("taint {}", taint_text(taint))))
        .collect();
    lines.sort();
    lines.iter().fold(String::new(), |mut text, line| {
        let _ = writeln!(text, "{line}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(node: &Json, labels: &[(&str, &str)], taints: &[&str]) -> Json {
        let desired = NodeMetadata {
            name: "a".to_owned(),
            labels: labels
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            taints: taints.iter().map(|taint| (*taint).to_owned()).collect(),
        };
        let mut node = node.clone();
        edit(&mut node, &desired);
        node
    }

    #[test]
    fn only_what_the_inventory_has_set_is_changed_or_removed() {
        let original = json!({
            "metadata": { "name": "a", "labels": { "theirs": "1" } },
            "spec": { "taints": [{ "key": "gpu", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z" }] },
        });
        assert_eq!(edited(&original, &[], &[]), original);
        let first = edited(&original, &[("zone", "a"), ("disk", "ssd")], &["gpu=yes:NoSchedule"]);
        assert_eq!(
            edited(&first, &[("zone", "a"), ("disk", "ssd")], &["gpu=yes:NoSchedule"]),
            first
        );
        let second = edited(&first, &[("zone", "b")], &["gpu=no:NoSchedule"]);
        assert_eq!(
            summary(&second),
            "label theirs=1\nlabel zone=b\ntaint gpu:NoExecute\ntaint gpu=no:NoSchedule\n"
        );
        let [old, new] = [&first, &second].map(|it| serde_json::from_value(it.clone()).unwrap());
        assert_eq!(summary(&super::edited(&second, &[reverting(&old, &new)])), summary(&first));
        let last = edited(&second, &[], &[]);
        assert_eq!((summary(&last), &last["spec"]), (summary(&original), &original["spec"]));
        assert_eq!(last["metadata"]["annotations"], json!({}));
    }
}
