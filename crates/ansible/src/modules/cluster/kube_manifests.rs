//! The `kube_manifests` module: makes the cluster's objects equal to the inventory's manifests.

use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiQuery, ChangeResult, ManifestSet, ObjectChange, ObjectChangeKind,
};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::kube_api::{Api, describe_changes};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

const TIMEOUT_SECONDS_DEFAULT: u64 = 120;

pub(crate) static KUBE_MANIFESTS: ModuleSpec = ModuleSpec {
    conclude,
    ..module_spec("kube_manifests", &["state", "timeout"], &["state"], no_reads, plan)
};

#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum State {
    /// Only checks that the API server accepts the objects.
    Valid,
    /// Like `Started`, but only for the objects that nodes may need to become Ready.
    Infrastructure,
    /// Applies the objects that the cluster can accept now, and deletes none.
    Started,
    /// Applies all objects, and deletes those that have left the inventory.
    Applied,
}

#[derive(Deserialize)]
struct Args {
    state: State,
    timeout: Option<u64>,
    /// The inventory's objects. The runner sets this field.
    manifests: Option<ManifestSet>,
    /// The changes to a cluster that does not exist yet. The runner sets this field.
    creations: Option<Vec<ObjectChange>>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { state, timeout, manifests, creations } = input.decode()?;
    let api = Api::of(input, host_state)?;
    // An empty list would delete every object.
    let mut set = manifests
        .ok_or_else(|| PlanError::failed("`kube_manifests` works only in the playbooks of `up`"))?;
    if state == State::Infrastructure {
        super::infrastructure::retain(&mut set);
    }
    if let Some(helm) = &mut set.helm {
        api.kubeconfig().clone_into(&mut helm.kubeconfig);
    }
    let mut plan = ModulePlan::default();
    if let Some(creations) = creations.filter(|_| input.check) {
        describe_changes(&mut plan, &creations, input.diff);
        return Ok(plan);
    }
    if set.manifests.is_empty() && set.releases().is_empty() && state != State::Applied {
        return Ok(plan);
    }
    let report = api.ask(ApiQuery::ManifestSet(set.clone()), |answer| match answer {
        ApiAnswer::Manifests(report) => Some(report),
        _ => None,
    })?;
    let mut changes = report.changes.clone();
    let rejections = changes.iter().filter_map(|change| match &change.kind {
        ObjectChangeKind::Invalid(reason) => Some(reason.as_str()),
        _ => None,
    });
    let rejections: Vec<&str> = rejections.collect();
    if !rejections.is_empty() && matches!(state, State::Valid | State::Applied) {
        return Err(PlanError::failed(format!("invalid manifests:\n{}", rejections.join("\n"))));
    }
    let timeout_ms = match state {
        State::Valid => return Ok(plan),
        State::Infrastructure | State::Started => {
            let is_applied =
                |kind: &_| matches!(kind, ObjectChangeKind::Create | ObjectChangeKind::Update);
            changes.retain(|change| is_applied(&change.kind));
            None
        }
        State::Applied => Some(timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT).saturating_mul(1000)),
    };
    if state == State::Applied {
        // A real run names each object once it has deleted it.
        let deleted =
            || changes.iter().filter(|it| it.kind == ObjectChangeKind::Delete && !input.check);
        let is_repeated = |warning: &&String| {
            deleted().any(|it| warning.starts_with(&format!("{} has left", it.object)))
        };
        let warnings: Vec<String> =
            report.warnings.iter().filter(|it| !is_repeated(it)).cloned().collect();
        plan.set_result("warnings", warnings);
    }
    if !changes.is_empty() {
        describe_changes(&mut plan, &changes, input.diff);
        if let Some(helm) = &mut set.helm {
            helm.plain_installations.clone_from(&report.plain_installations);
        }
        plan.changes.push(api.change(ApiAction::ApplyManifestSet { set, timeout_ms }));
    }
    Ok(plan)
}

/// Replaces the expected effect with the actual one.
fn conclude(_: &ModuleInput, result: &mut Map<String, Json>, change_results: &[ChangeResult]) {
    let [ChangeResult::Kubernetes(ApiAnswer::Manifests(report))] = change_results else { return };
    result.insert("warnings".to_owned(), report.warnings.clone().into());
    if let Some(error) = &report.failure {
        result.insert("failed".to_owned(), true.into());
        result.insert("msg".to_owned(), error.to_string().into());
    }
}
