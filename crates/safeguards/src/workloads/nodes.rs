//! The labels and taints that the inventory gives a node.

use k3sup_rs_protocol::NodeMetadata;
use k3sup_rs_template::{Engine, Vars};
use serde_json::json;

const LABELS: &str = "{{ [k3sup_role_labels | default([]), node_labels | default([]), \
    (config | default({}))['node-label'] | default([])] | flatten }}";

const TAINTS: &str = "{{ [['CriticalAddonsOnly=true:NoExecute'] if role == 'server' and \
    dedicated_control_plane | default(false) | bool else [], node_taints | default([]), \
    (config | default({}))['node-taint'] | default([])] | flatten }}";

/// Returns the labels and taints of the node `name`.
pub(super) fn metadata(engine: &Engine, vars: &Vars, name: &str) -> Result<NodeMetadata, String> {
    let items = |template: &str| -> Result<Vec<String>, String> {
        let value =
            engine.evaluate(&json!(template), vars).map_err(|error| error.to_string())?.value;
        let texts = value.as_array().into_iter().flatten().filter_map(|item| item.as_str());
        let parts = texts.flat_map(|text| text.split(',')).map(str::trim);
        let mut items: Vec<String> = Vec::new();
        for part in parts.filter(|part| !part.is_empty()) {
            if !items.iter().any(|item| item == part) {
                items.push(part.to_owned());
            }
        }
        Ok(items)
    };
    let pair = |label: &String| {
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        (key.trim().to_owned(), value.trim().to_owned())
    };
    Ok(NodeMetadata {
        name: name.to_owned(),
        labels: items(LABELS)?.iter().map(pair).collect(),
        taints: items(TAINTS)?,
    })
}
