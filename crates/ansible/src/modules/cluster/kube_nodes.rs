//! The `kube_nodes` module: sets the labels and taints that the inventory gives nodes, or waits
//! until nodes are Ready.

use k3sup_rs_protocol::{ApiAction, ApiQuery, NodeMetadata, ObjectChange};
use serde::Deserialize;

use super::kube_api::{Api, describe_changes};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
    no_reads,
};

const TIMEOUT_SECONDS_DEFAULT: u64 = 300;
const POLL_INTERVAL_MS: u64 = 250;

pub(crate) static KUBE_NODES: ModuleSpec =
    module_spec("kube_nodes", &["nodes", "state", "timeout"], &["nodes", "state"], no_reads, plan);

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Labelled,
    Ready,
}

#[derive(Deserialize)]
struct Args {
    nodes: Vec<String>,
    state: State,
    timeout: Option<u64>,
    /// The labels and taints of all nodes. The runner sets this field.
    #[serde(default)]
    metadata: Vec<NodeMetadata>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { nodes, state, timeout, mut metadata } = input.decode()?;
    let api = Api::of(input, host_state)?;
    let mut plan = ModulePlan::default();
    if nodes.is_empty() {
        return Ok(plan);
    }
    match state {
        State::Labelled => {
            metadata.retain(|node| nodes.contains(&node.name));
            let changes = api.changes(ApiQuery::NodeMetadata(metadata.clone()))?;
            for change in changes {
                let (node, removed) = (&change.object, removals(change));
                if !removed.is_empty() {
                    plan.warn(format!("{node} loses what has left the inventory: {removed}"));
                }
            }
            if !changes.is_empty() {
                describe_changes(&mut plan, changes, input.diff);
                plan.changes.push(api.change(ApiAction::SetNodeMetadata(metadata)));
            }
        }
        State::Ready => {
            let read = api.read(ApiQuery::NodesReady(nodes));
            if WaitCondition::Ready.check(host_state.get(&read)?).is_err() {
                let timeout_ms = timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT).saturating_mul(1000);
                let what = "the nodes to be Ready";
                plan.wait =
                    Some(Wait::new(what, read, WaitCondition::Ready, timeout_ms, POLL_INTERVAL_MS));
            }
        }
    }
    Ok(plan)
}

/// Lists the labels and taints whose keys `change` removes. Its sides have one of them per line.
fn removals(change: &ObjectChange) -> String {
    let [before, after] =
        [&change.before, &change.after].map(|it| it.as_deref().unwrap_or_default());
    let is_removed =
        |old: &&str| after.lines().all(|new| new.split('=').next() != old.split('=').next());
    before.lines().filter(is_removed).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{ApiAnswer, Change, ObjectChangeKind, ReadResult};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{input, plan_with};

    #[test]
    fn removals_are_named() {
        let change = |name: &str, after: &str| ObjectChange {
            object: format!("Node {name}"),
            kind: ObjectChangeKind::Update,
            before: Some("label zone=1\n".to_owned()),
            after: Some(after.to_owned()),
        };
        let changes = vec![change("a", ""), change("c", "label zone=2\n")];
        let nodes = ["a", "c"];
        let metadata = nodes.map(|name| json!({ "name": name, "labels": {}, "taints": [] }));
        let args = input(json!({
            "api": { "kubeconfig": "admin.yaml" },
            "state": "labelled",
            "nodes": nodes,
            "metadata": metadata,
        }));
        let answer = ApiAnswer::Changes(changes);
        let plan =
            plan_with("kube_nodes", &args, |_| ReadResult::Kubernetes(answer.clone())).unwrap();
        let [Change::Kubernetes { action: ApiAction::SetNodeMetadata(set), .. }] =
            &plan.changes[..]
        else {
            panic!("{plan:?}")
        };
        assert!(set.iter().map(|node| node.name.as_str()).eq(["a", "c"]), "{set:?}");
        let warnings = json!(["Node a loses what has left the inventory: label zone=1",]);
        assert_eq!(plan.result["warnings"], warnings);
    }
}
