//! Builds objects for tests.

use k3sup_rs_kube::mirror::{Key, Objects};
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use crate::nodes::Message;

pub(crate) fn objects<T: DeserializeOwned>(all: &[Json]) -> Objects<T> {
    let entry = |object: &Json| {
        let key: Key = serde_json::from_value(object["metadata"].clone()).unwrap();
        (key, serde_json::from_value(object.clone()).unwrap())
    };
    all.iter().map(entry).collect()
}

/// Returns the Ready Node `node<number>` at 192.0.2.`number`.
pub(crate) fn node(number: u8) -> Json {
    let name = format!("node{number}");
    json!({
        "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name }, "annotations": {} },
        "status": {
            "addresses": [{ "type": "InternalIP", "address": format!("192.0.2.{number}") }],
            "conditions": [{ "type": "Ready", "status": "True" }],
        },
    })
}

pub(crate) fn annotate<M: Message>(node: &mut Json, message: &M) {
    node["metadata"]["annotations"][M::ANNOTATION] = serde_json::to_string(message).unwrap().into();
}
