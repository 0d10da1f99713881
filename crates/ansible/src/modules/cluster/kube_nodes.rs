//! The `kube_nodes` module: sets the labels and taints that the inventory gives nodes, or waits
//! until nodes are Ready.

use k3sup_rs_cluster::protocol::{ApiAction, ApiQuery, NodeMetadata};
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
