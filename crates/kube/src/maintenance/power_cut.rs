//! Lifts the cordons of drains that a power cut has interrupted.
//!
//! A command reboots only some nodes at a time, and does not survive the loss of all. So if no node has kept running since
//! a drain began, nobody is left to undo its cordon. Boot IDs show that without a clock.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::ApiError;

use super::{Record, finish};
use crate::Client;
use crate::cluster_objects::NODES;
use crate::objects::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the IDs of the current boots of `nodes`.
pub(super) fn boot_ids(nodes: &[Node]) -> BTreeSet<String> {
    nodes.iter().map(|node| node.boot_id().to_owned()).collect()
}

/// Returns the boots during which a drain has cordoned `node`.
fn boots_of_drain(node: &Node) -> Option<BTreeSet<String>> {
    let record = Record::of(node)?;
    (record.cordoned && !record.is_stopped && !record.boots.is_empty()).then_some(record.boots)
}

fn has_lost_power(nodes: &[Node], boots: &BTreeSet<String>) -> bool {
    let mut ready = nodes.iter().filter(|node| node.problem().is_none()).peekable();
    ready.peek().is_some() && ready.all(|node| !boots.contains(node.boot_id()))
}

/// Lifts those cordons. It watches the Nodes for up to `timeout`, because one that is off looks Ready at first.
pub async fn end_interrupted_drains(client: &Client, timeout: Duration) -> Result<(), ApiError> {
    let deadline = Instant::now() + timeout;
    loop {
        let nodes: Vec<Node> = client.list(NODES).await?;
        let mut is_undecided = false;
        for node in &nodes {
            match boots_of_drain(node) {
                // The record stays, so that the next drain still waits for the workloads.
                Some(boots) if has_lost_power(&nodes, &boots) => {
                    finish(client, &node.metadata.name, false, None).await?;
                }
                boots => is_undecided |= boots.is_some(),
            }
        }
        if !is_undecided || Instant::now() >= deadline {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse};

    #[test]
    fn a_drain_is_over_only_if_no_node_has_kept_running() {
        let (stored, mut drained) = (include_str!("fixtures/drain.json").trim_end(), node("a"));
        drained.metadata.annotations.insert(super::super::ANNOTATION.to_owned(), stored.to_owned());
        assert_eq!(json!(Record::of(&drained)).to_string(), stored);
        let boots = boots_of_drain(&drained).unwrap();
        let [a, b] = [0, 1].map(|index| boots.iter().nth(index).unwrap().as_str());
        for (states, expected) in [
            ([(a, "True"), (b, "True")], false),
            ([("new", "True"), (b, "True")], false),
            ([(a, "True"), ("new", "True")], false),
            ([(a, "False"), (b, "Unknown")], false),
            ([("new", "True"), (b, "Unknown")], true),
            ([("new", "True"), ("newer", "True")], true),
        ] {
            let nodes = states.map(|(boot, ready)| {
                let conditions = json!([{ "type": "Ready", "status": ready }]);
                parse(json!({ "status": { "conditions": conditions, "nodeInfo": { "bootID": boot } } }))
            });
            assert_eq!(has_lost_power(&nodes, &boots), expected, "{states:?}");
        }
    }
}
