//! The `pod_probe` module: checks, through a server, whether pods can start on nodes.
//!
//! The result has `failures` and `inconclusive`, each a mapping of node names to reasons. The task
//! itself does not fail, so that a playbook can fail the affected hosts.

use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiQuery, ChangeResult, PodProbe, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::kube_api::Api;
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
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { nodes: mut targets, if_stuck, timeout } = input.decode()?;
    let api = Api::of(input, host_state)?;
    let candidates: Vec<String> =
        if_stuck.into_iter().filter(|name| !targets.contains(name)).collect();
    if !candidates.is_empty() {
        match host_state.get(&api.read(ApiQuery::SandboxFailures))? {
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
        plan.change(api.change(ApiAction::ProbePods { nodes: targets, timeout_ms }), reason);
    }
    Ok(plan)
}

fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let [ChangeResult::Kubernetes(ApiAnswer::PodProbes(probes))] = change_results else { return };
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
