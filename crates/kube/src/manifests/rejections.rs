//! Finds out why the API server rejects an edit, by trying variants of the object in dry runs. Its errors have no type
//! that would say so.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::prediction::{dry_run, dry_run_replacement, validate_alone};
use super::pruning::StaleObject;
use super::{Desired, is_invalid, items, ownership, text};
use crate::Client;

const SIZE: &str = "/spec/resources/requests/storage";

/// The groups and kinds whose objects hold nothing but what their manifests say.
const REPLACEABLE: [(&str, &str); 12] = [
    ("", "ConfigMap"),
    ("", "Pod"),
    ("", "Secret"),
    ("", "Service"),
    ("apps", "DaemonSet"),
    ("apps", "Deployment"),
    ("apps", "StatefulSet"),
    ("batch", "Job"),
    ("rbac.authorization.k8s.io", "ClusterRoleBinding"),
    ("rbac.authorization.k8s.io", "RoleBinding"),
    ("scheduling.k8s.io", "PriorityClass"),
    ("storage.k8s.io", "StorageClass"),
];

/// The reason why an existing object cannot take an edit that is valid by itself.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The claim must keep this size.
    FixedSize(String),
    /// The edit concerns a field that only a new object can choose.
    Immutable,
    /// The same for a claim that has never had a volume, and so has no data.
    UnboundClaim,
    /// The edit conflicts with a field that somebody else has set, and that applying therefore keeps.
    ForeignField,
}

impl Rejection {
    /// Explains the `error` with which the `live` object at `path` has rejected `object`.
    pub(super) async fn find(
        client: &Client,
        path: &str,
        live: &Json,
        object: &Json,
        error: &ApiError,
    ) -> Option<Self> {
        let mut same_size = object.clone();
        if let Some((size, former)) = same_size.pointer_mut(SIZE).zip(live.pointer(SIZE))
            && size != former
            && (error.is("Invalid") || error.is("Forbidden"))
        {
            size.clone_from(former);
            if dry_run(client, path, &same_size).await.is_ok() {
                return Some(Self::FixedSize(text(live, SIZE).to_owned()));
            }
        }
        if !is_invalid(error) {
            // Some conflicts are internal errors, such as a node port that two ports of the merged Service have.
            // A preparation may remove the other field.
            let is_conflict = ownership::prepared(live, object).is_none()
                && dry_run_replacement(client, path, object).await.is_ok()
                && dry_run(client, path, object).await.is_err_and(|again| again == *error);
            return is_conflict.then_some(Self::ForeignField);
        }
        if !error.is("Invalid") || validate_alone(client, path, object).await != Ok(None) {
            return None;
        }
        if dry_run_replacement(client, path, object).await.is_ok() {
            return Some(Self::ForeignField);
        }
        Some(if is_unbound_claim(live) { Self::UnboundClaim } else { Self::Immutable })
    }

    pub(super) fn remedy(&self, desired: &Desired<'_>) -> Remedy {
        let Desired { name, object, .. } = desired;
        let delete = |options: &str| {
            let arguments = format!("{}{options}", name.name);
            Remedy::delete_object(name.effective_namespace(), &name.kind, &arguments)
        };
        let is_replaceable = REPLACEABLE.contains(&(name.group(), &name.kind));
        match self {
            Self::FixedSize(size) => {
                Remedy::manual(format!("set its size back to {size} in the manifest"))
            }
            Self::ForeignField => {
                let edit = format!("edit {} {}", name.kind.to_lowercase(), name.name);
                Remedy::kubectl(name.effective_namespace(), &edit)
                    .then(Remedy::manual(
                        "replace the conflicting field with what the manifest has",
                    ))
                    .because("that field was set outside the manifest")
                    .then(Remedy::up())
            }
            Self::UnboundClaim => {
                delete("").because("it has no volume, and so no data").then(Remedy::up())
            }
            Self::Immutable if !is_replaceable => {
                Remedy::manual("undo the edit of that field in the manifest")
                    .because("a replacement would not have its data")
                    .or_if("you need the change, add another under a new name, and copy the data")
            }
            Self::Immutable if !items(object, "/spec/volumeClaimTemplates").is_empty() => {
                delete(" --cascade=orphan")
                    .to("replace it while its pods keep running")
                    .then(Remedy::up().which("leaves its existing claims as they are"))
                    .or(Remedy::manual("do not rename it, which would give it new, empty claims"))
            }
            Self::Immutable if name.kind == "ConfigMap" || object["immutable"] == true => {
                Remedy::manual("rename it in the manifest, and in the workloads that use it")
                    .because("a node keeps the former content while one of its pods uses this name")
            }
            Self::Immutable => {
                Remedy::manual("rename it in the manifest").to("replace the object").or(delete("")
                    .then(Remedy::up())
                    .when("it must keep its name, and may be absent for a moment"))
            }
        }
    }
}

/// Returns whether `live` is a claim that has yet to get a volume.
fn is_unbound_claim(live: &Json) -> bool {
    text(live, "/kind") == "PersistentVolumeClaim"
        && text(live, "/status/phase") == "Pending"
        && text(live, "/spec/volumeName").is_empty()
}

/// Returns the advice for an Ingress that a webhook or a policy has rejected while a `stale` one still has its host.
pub(super) fn predecessor_remedy(
    object: &Json,
    error: &ApiError,
    stale: &[StaleObject],
) -> Option<Remedy> {
    let shares_a_host = |old: &&StaleObject| {
        old.is_deleted() && hosts(&old.live).any(|host| hosts(object).any(|it| it == host))
    };
    let is_denied = error.is("BadRequest") || error.is("Forbidden");
    let old = &stale.iter().find(shares_a_host).filter(|_| is_denied)?.name;
    let delete = Remedy::delete_object(old.effective_namespace(), &old.kind, &old.name);
    let remedy = delete.which("interrupts its requests").then(Remedy::up());
    Some(remedy.when(&format!("the reason is that {old} still has its host")))
}

fn hosts(ingress: &Json) -> impl Iterator<Item = &str> {
    let rules = items(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host"));
    rules.filter(|_| text(ingress, "/kind") == "Ingress")
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::{ApiBody, Manifest};
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_with_data_is_not_advised_to_take_another_name() {
        let claims = json!({ "volumeClaimTemplates": [{}] });
        for (version, kind, spec, expected) in [
            ("apps/v1", "StatefulSet", claims, "delete statefulset db --cascade=orphan"),
            ("v1", "PersistentVolumeClaim", json!({}), "would not have its data"),
            ("postgresql.cnpg.io/v1", "Cluster", json!({}), "would not have its data"),
            ("apps/v1", "Deployment", json!({}), "rename it in the manifest"),
            ("v1", "ConfigMap", json!({}), "a node keeps the former content"),
        ] {
            let object = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": "db" }, "spec": spec });
            let object = ApiBody(object.to_string());
            let manifest = Manifest { origin: String::new(), object, is_secret: false };
            let advice = Rejection::Immutable.remedy(&Desired::new(&manifest)).to_string();
            assert!(advice.contains(expected), "{kind}: {advice}");
        }
    }
}
