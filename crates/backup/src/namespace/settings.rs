//! Notes how the restored `ConfigMap`s and Secrets, or their absence, affect pods.

use k3sup_rs_kube::__private::{pod_spec, required_objects};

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
    for step in steps {
        let is_setting = step.object.kind.is("ConfigMap") || step.object.kind.is("Secret");
        if is_setting && step.action == Action::Overwrite {
            step.notes.push(format!(
                "does not reach the pods that read it only at their start; restart their workloads with \
                 `kubectl -n {} rollout restart KIND/NAME`",
                scope.target()
            ));
        }
        let spec = pod_spec(&step.body).filter(|_| is_partial && step.writes_object());
        for (kind, name) in
            spec.map(required_objects).unwrap_or_default().into_iter().filter(is_missing)
        {
            step.notes.push(format!(
                "cannot start its pods without {kind}/{name}, which this restore leaves out"
            ));
        }
    }
}
