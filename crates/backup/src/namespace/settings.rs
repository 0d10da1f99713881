//! Notes how the restored `ConfigMap`s and Secrets, or their absence, affect pods.

use std::collections::BTreeMap;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_kube::maintenance::required_objects;
use k3sup_rs_kube::manifests::pod_spec;

use super::plan::{Action, Step};
use super::{LiveState, Scope};

/// Adds the notes to `steps`.
pub(super) fn add_notes(steps: &mut [Step], live: &LiveState, scope: &Scope) {
    let restored: Vec<(String, String)> =
        steps.iter().map(|step| (step.object.kind.to_string(), step.object.name.clone())).collect();
    let is_missing = |(kind, name): &(&str, &str)| {
        live.collection("v1", kind).is_some_and(|it| !it.objects.contains_key(*name))
            && !restored.iter().any(|restored| restored.0 == *kind && restored.1 == *name)
    };
    let is_partial = !scope.only.is_empty() || !scope.exclude.is_empty();
    let readers = readers(steps);
    for step in steps {
        let is_setting = step.object.kind.is("ConfigMap") || step.object.kind.is("Secret");
        if is_setting && step.action == Action::Overwrite {
            let workloads = readers.get(&(step.object.kind.to_string(), step.object.name.clone()));
            let advice = workloads.map_or_else(
                || Remedy::manual("restart their workloads"),
                |all| {
                    Remedy::kubectl(scope.target(), &format!("rollout restart {}", all.join(" ")))
                },
            );
            step.notes.push(format!(
                "does not reach the pods that read it only at their start; {advice}"
            ));
        }
        let spec = pod_spec(&step.body).filter(|_| is_partial && step.writes_object());
        for (kind, name) in spec.map_or_default(required_objects).into_iter().filter(is_missing) {
            step.notes.push(format!(
                "cannot start its pods without {kind}/{name}, which this restore leaves out"
            ));
        }
    }
}

/// Returns the workloads among `steps` that require each object, by that object's kind and name.
fn readers(steps: &[Step]) -> BTreeMap<(String, String), Vec<String>> {
    let mut readers: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for step in steps {
        let kinds = ["DaemonSet", "Deployment", "StatefulSet"];
        let Some(own_kind) = kinds.into_iter().find(|it| step.object.kind.is(it)) else { continue };
        for (kind, name) in pod_spec(&step.body).map_or_default(required_objects) {
            let workload = format!("{}/{}", own_kind.to_lowercase(), step.object.name);
            readers.entry((kind.to_owned(), name.to_owned())).or_default().push(workload);
        }
    }
    readers
}
