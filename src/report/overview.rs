//! Renders the JSON of `status` and `nodes`. Kubernetes' view has fields of its own, because `ready`
//! and `version` describe the node's service.

use k3sup_rs_ops::status::Overview;
use k3sup_rs_protocol::view::NodeView;
use serde_json::{Value as Json, json};

pub(crate) fn status_json(overview: &Overview) -> Json {
    let mut status = json!(overview.view);
    if let Some(fields) = status.as_object_mut() {
        fields.insert("nodes".to_owned(), nodes_json(overview));
        fields.insert("api_servers".to_owned(), json!(overview.api_servers));
        fields.insert("problems".to_owned(), json!(overview.problems));
        if !overview.builds.is_empty() {
            fields.insert("builds".to_owned(), json!(overview.builds));
        }
    }
    status
}

pub(crate) fn nodes_json(overview: &Overview) -> Json {
    let node_json = |node: &NodeView| {
        let kubernetes = overview.kubernetes_node(node).map(|state| {
            json!({
                "ready": state.problem.is_none(),
                "problem": state.problem,
                "version": state.version,
                "cordoned": state.is_cordoned,
            })
        });
        let mut node = json!(node);
        if let Some(fields) = node.as_object_mut() {
            fields.insert("kubernetes".to_owned(), kubernetes.into());
        }
        node
    };
    overview.view.nodes.iter().map(node_json).collect()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::health::NodeState;
    use k3sup_rs_protocol::view::KubernetesView;

    use super::*;
    use crate::report::cluster::node_table;

    #[test]
    fn the_table_shows_kubernetes_view_and_json_keeps_the_nodes_own() {
        let mut overview = Overview::default();
        let (name, version) = ("a1".to_owned(), "v0.1.0".to_owned());
        overview.view.nodes.push(NodeView { name, version, ready: true, ..NodeView::default() });
        overview.view.kubernetes = Some(KubernetesView::default());
        assert!(node_table(&overview, 0, false).contains("Unknown"));
        overview.kubernetes_nodes = Some(Vec::new());
        assert!(!node_table(&overview, 0, false).contains("v0.1.0"));

        let mut state = NodeState::default();
        (state.name, state.version) = ("a1".to_owned(), "v1.34.3".to_owned());
        (state.problem, state.is_cordoned) = (Some("stopped".to_owned()), true);
        overview.kubernetes_nodes = Some(vec![state]);
        let table = node_table(&overview, 0, false);
        assert!(
            table.contains("NotReady,SchedulingDisabled") && table.contains("v1.34.3"),
            "{table}"
        );
        let node = &status_json(&overview)["nodes"][0];
        assert_eq!((&node["ready"], &node["version"]), (&json!(true), &json!("v0.1.0")));
        assert_eq!(node["kubernetes"]["ready"], false);
    }
}
