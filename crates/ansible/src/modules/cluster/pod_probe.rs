//! The `pod_probe` module: checks, through a K3s server, whether pods can start on nodes.
//!
//! The result has `failures` and `inconclusive`, each a mapping of node names to reasons. The task
//! itself does not fail, so that a playbook can fail the affected hosts.

use k3sup_rs_cluster::layout::K3sNode;
use k3sup_rs_cluster::protocol::{Change, ChangeResult, PodProbe, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
    unexpected_response,
};

const TIMEOUT_SECONDS_DEFAULT: u64 = 180;

pub(crate) static POD_PROBE: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec("pod_probe", &["nodes", "if_stuck", "timeout"], &[], no_reads, plan)
};

#[derive(Deserialize)]
struct Args {
    /// Nodes that are probed in any case.
    #[serde(default)]
    nodes: Vec<String>,
    /// Nodes that are probed only if their kubelet fails to create some pod's sandbox.
    #[serde(default)]
    if_stuck: Vec<String>,
    timeout: Option<u64>,
    /// The host's K3s node. The runner sets this field.
    k3s: Option<K3sNode>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { nodes: mut targets, if_stuck, timeout, k3s } = input.decode()?;
    let Some(node) = k3s.filter(|node| node.is_server) else {
        return Err(PlanError::failed("`pod_probe` must run on a K3s server"));
    };
    let candidates: Vec<String> =
        if_stuck.into_iter().filter(|name| !targets.contains(name)).collect();
    if !candidates.is_empty() {
        match host_state.get(&Read::K3sSandboxFailures { node: node.clone() })? {
            ReadResult::Names(stuck) => {
                targets.extend(
                    stuck.iter().flatten().filter(|name| candidates.contains(name)).cloned(),
                );
            }
            other => return Err(unexpected_response(other)),
        }
    }
    // The probe is removed before the task ends, so nothing changes.
    let mut plan = ModulePlan { changed: Some(false), ..ModulePlan::default() };
    plan.set_result("failures", Map::new());
    plan.set_result("inconclusive", Map::new());
    if !targets.is_empty() {
        let timeout_ms = timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT).saturating_mul(1000);
        let reason = format!("checking whether pods can start on {}", targets.join(", "));
        plan.change(Change::ProbeK3sPods { node, targets, timeout_ms }, reason);
    }
    Ok(plan)
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let [ChangeResult::PodProbes(probes)] = change_results else { return };
    for (node, probe) in probes {
        let (key, reason) = match probe {
            PodProbe::Started => continue,
            PodProbe::Failed(reason) => ("failures", reason),
            PodProbe::Inconclusive(reason) => ("inconclusive", reason),
        };
        if let Some(Json::Object(reasons)) = result.get_mut(key) {
            reasons.insert(node.clone(), reason.as_str().into());
        }
    }
}
