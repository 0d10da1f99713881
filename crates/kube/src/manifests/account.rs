//! Lets a manifest remove the service account of a workload. Performs no I/O.
//!
//! The API server fills `serviceAccountName` and its deprecated alias from each other. k3sup-rs does not
//! own the filled field, so it would bring the account back when server-side apply removes the other one.

use serde_json::{Value as Json, json};

use super::normalizing::{items_mut, pod_pointer, remove};
use super::{FIELD_MANAGER, items, text};

const NAME: &str = "serviceAccountName";
const ALIAS: &str = "serviceAccount";

/// Returns the path of the pod's specification if `live` would keep an account that k3sup-rs has set, and
/// that `desired` no longer has.
fn outdated(live: &Json, desired: &Json) -> Option<&'static str> {
    // The account of these kinds is immutable.
    let pod = pod_pointer(desired).filter(|_| !matches!(text(desired, "/kind"), "Job" | "Pod"))?;
    let [name, alias] = [NAME, ALIAS].map(|field| text(desired, &format!("{pod}/{field}")));
    let owners = items(live, "/metadata/managedFields").iter().flat_map(|entry| {
        let fields = entry.pointer(&fields_pointer(pod));
        let owned = move |field: &&str| fields.is_some_and(|it| it.get(key(field)).is_some());
        [NAME, ALIAS].into_iter().filter(owned).map(move |_| text(entry, "/manager"))
    });
    let differs = name.is_empty() && alias != text(live, &format!("{pod}/{NAME}"));
    // kubectl loses the fields that it shares with k3sup-rs.
    let owners = owners.filter(|manager| !manager.starts_with("kubectl"));
    (differs && owners.eq([FIELD_MANAGER])).then_some(pod)
}

fn key(field: &str) -> String {
    format!("f:{field}")
}

fn fields_pointer(pod: &str) -> String {
    format!("/fieldsV1{}", pod.replace('/', "/f:"))
}

/// Gives k3sup-rs both fields of an outdated account.
pub(super) fn take_over(live: &mut Json, desired: &Json) {
    let Some(pod) = outdated(live, desired) else { return };
    for entry in items_mut(live, "/metadata/managedFields") {
        if text(entry, "/manager") == FIELD_MANAGER
            && let Some(Json::Object(fields)) = entry.pointer_mut(&fields_pointer(pod))
        {
            fields.extend([NAME, ALIAS].map(|field| (key(field), json!({}))));
        }
    }
}

/// Makes `applied`, the result of a dry run on `live`, show the account that follows [`take_over`].
pub(super) fn correct_dry_run(applied: &mut Json, live: &Json, desired: &Json) {
    let Some(pod) = outdated(live, desired) else { return };
    let account = text(desired, &format!("{pod}/{ALIAS}"));
    for field in [NAME, ALIAS] {
        match applied.pointer_mut(&format!("{pod}/{field}")) {
            Some(value) if !account.is_empty() => *value = account.into(),
            _ => remove(applied, pod, field),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(kind: &str, pod: &Json) -> Json {
        json!({ "apiVersion": "apps/v1", "kind": kind, "spec": { "template": { "spec": pod } } })
    }

    fn live(owners: &[(&str, &str)]) -> Json {
        let entry = |(manager, field): &(&str, &str)| {
            let fields = json!({ "f:spec": { "f:template": { "f:spec": { key(field): {} } } } });
            json!({ "manager": manager, "fieldsV1": fields })
        };
        let mut live = workload("Deployment", &json!({ NAME: "web", ALIAS: "web" }));
        live["metadata"] = json!({ "managedFields": owners.iter().map(entry).collect::<Json>() });
        live
    }

    #[test]
    fn only_an_account_that_has_left_the_manifest_is_taken_over() {
        let (ours, none, both) =
            ((FIELD_MANAGER, NAME), json!({}), json!({ NAME: "b", ALIAS: "b" }));
        for (case, owners, kind, pod, expected) in [
            ("removed", vec![ours], "Deployment", &none, Some(&none)),
            (
                "created by hand",
                vec![ours, ("kubectl-create", ALIAS)],
                "Deployment",
                &none,
                Some(&none),
            ),
            ("set by hand", vec![("kubectl-set", NAME)], "Deployment", &none, None),
            ("emptied", vec![ours], "Deployment", &json!({ NAME: "" }), Some(&none)),
            (
                "a new alias",
                vec![(FIELD_MANAGER, ALIAS)],
                "DaemonSet",
                &json!({ ALIAS: "b" }),
                Some(&both),
            ),
            ("a new name", vec![ours], "Deployment", &json!({ NAME: "b" }), None),
            ("the same alias", vec![ours], "Deployment", &json!({ ALIAS: "web" }), None),
            ("set by a webhook", vec![], "Deployment", &none, None),
            ("shared", vec![ours, ("helm", ALIAS)], "Deployment", &none, None),
            ("immutable", vec![ours], "Job", &none, None),
        ] {
            let (live, desired) = (live(&owners), workload(kind, pod));
            let (mut taken, mut applied) = (live.clone(), live.clone());
            take_over(&mut taken, &desired);
            correct_dry_run(&mut applied, &live, &desired);
            let pod = (taken != live).then(|| &applied["spec"]["template"]["spec"]);
            assert_eq!(pod, expected, "{case}");
            assert_eq!(outdated(&taken, &desired), None, "{case}");
        }
    }
}
