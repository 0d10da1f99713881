//! Decides which objects of a snapshot are restored.

use std::collections::BTreeMap;

use k3sup_rs_kube::discovery::ObjectName;
use serde::Serialize;
use serde_json::Value as Json;

use super::adaptation::{is_generated_token, is_token_secret, is_unconfigured_account};
use super::{Scope, UNFINISHED};
use crate::protobuf::UNKNOWN_FIELD;
use crate::{Contents, DecodedObject, Selector, StoredObject, json};

const RECREATED: &str = "recreated by a controller";

/// The built-in API groups whose controllers recreate what they own.
const WORKLOAD_GROUPS: [&str; 3] = ["", "apps", "batch"];

/// An object to restore.
pub(super) struct Candidate {
    pub(super) source: StoredObject,
    pub(super) object: Json,
    pub(super) notes: Vec<String>,
}

/// An object that is not restored.
#[derive(Clone, Debug, Serialize)]
pub struct LeftOut {
    /// The object.
    #[serde(flatten)]
    pub object: StoredObject,
    /// The reason.
    pub reason: &'static str,
}

/// The part of a snapshot that a restore needs.
#[derive(Default)]
pub struct Selection {
    /// The Namespace and the objects in it.
    pub(super) candidates: Vec<Candidate>,
    /// The `PersistentVolume`s of the claims among them, by name.
    pub(super) volumes: BTreeMap<String, Candidate>,
    pub(super) left_out: Vec<LeftOut>,
    /// The reasons why objects cannot be restored.
    pub(super) problems: Vec<String>,
    pub(super) cluster_uid: Option<String>,
    /// The reason why this snapshot is not the one that the user is looking for.
    shortfall: Option<String>,
}

impl Selection {
    /// Returns what the snapshot lacks, as a predicate such as `has no namespace shop`.
    pub fn shortfall(&self) -> Option<&str> {
        self.shortfall.as_deref()
    }

    /// Returns whether the namespace was being deleted or restored, so that objects may be missing.
    pub fn is_partial(&self) -> bool {
        let mut namespace = self.candidates.iter().filter(|it| it.source.kind.is("Namespace"));
        namespace.any(|it| {
            is_being_deleted(&it.object)
                || json::entry(&it.object, "/metadata/labels", UNFINISHED).is_some()
        })
    }

    /// Returns `object` as a candidate, or records why it cannot be one.
    fn accept(
        &mut self,
        source: &StoredObject,
        decoded: Result<DecodedObject, String>,
        scope: &Scope,
    ) -> Option<Candidate> {
        let DecodedObject { json: mut object, mut unknown_fields } =
            decoded.map_err(|reason| self.problems.push(format!("{source}: {reason}"))).ok()?;
        unknown_fields.retain(|path| !path.starts_with("status."));
        let (paths, mut notes) = (unknown_fields.join(", "), Vec::new());
        if !paths.is_empty() {
            if !scope.drop_unknown_fields {
                self.problems.push(format!(
                    "{source}: it has fields of a newer Kubernetes: {paths}; upgrade k3sup-rs, or \
                     pass --drop-unknown-fields"
                ));
                return None;
            }
            json::retain_deep(&mut object, |key, _| !key.starts_with(UNKNOWN_FIELD));
            notes.push(format!("drops {paths}"));
        }
        Some(Candidate { source: source.clone(), object, notes })
    }

    fn add_volumes(&mut self, contents: &Contents, scope: &Scope) {
        let claims = self.candidates.iter().filter(|it| it.source.kind.is("PersistentVolumeClaim"));
        let names = claims.map(|claim| json::text(&claim.object, "/spec/volumeName"));
        let volumes: Vec<_> =
            names.filter_map(|name| contents.find(&format!("persistentvolumes/{name}"))).collect();
        for source in volumes {
            if let Some(volume) = self.accept(source, contents.decode(source), scope) {
                self.volumes.insert(source.name.clone(), volume);
            }
        }
    }
}

/// Selects the objects in `scope`.
pub fn select(contents: &Contents, scope: &Scope) -> Selection {
    let mut selection = Selection { cluster_uid: contents.cluster_uid(), ..Selection::default() };
    let namespace = &scope.namespace;
    let objects = contents.select(Some(namespace), None);
    let mut wanted = Vec::new();
    for &source in &objects {
        let matches = |selector: &Selector| selector.matches(source);
        let is_namespace = source.kind.is("Namespace");
        if !(is_namespace || scope.only.is_empty() || scope.only.iter().any(matches)) {
            continue;
        }
        let is_named = scope.only.iter().any(|it| it.has_name() && matches(it));
        let decoded = contents.decode(source);
        let reason = match &decoded {
            _ if is_namespace => None,
            _ if scope.exclude.iter().any(matches) => Some("excluded"),
            _ if is_named => None,
            _ if source.kind.is_ephemeral() => Some("short-lived"),
            Ok(decoded) => reason_to_leave_out(contents, source, &decoded.json),
            Err(_) => None,
        };
        if let Some(reason) = reason {
            selection.left_out.push(LeftOut { object: source.clone(), reason });
            continue;
        }
        wanted.push(source);
        let candidate = selection.accept(source, decoded, scope);
        selection.candidates.extend(candidate);
    }
    selection.add_volumes(contents, scope);
    for selector in scope.exclude.iter().filter(|it| !objects.iter().any(|one| it.matches(one))) {
        selection.problems.push(format!("--exclude {selector} matches nothing in {namespace}"));
    }
    let unmatched = scope.only.iter().find(|it| !wanted.iter().any(|one| it.matches(one)));
    selection.shortfall = match unmatched {
        _ if !wanted.iter().any(|it| it.kind.is("Namespace")) => {
            Some(format!("has no namespace {namespace}"))
        }
        Some(selector) => {
            Some(match selection.left_out.iter().find(|it| selector.matches(&it.object)) {
                Some(LeftOut { object, reason }) => {
                    format!("has no {selector} to restore in {namespace} ({object}: {reason})")
                }
                None => format!("has no {selector} in {namespace}"),
            })
        }
        None if wanted.len() == 1 && scope.only.is_empty() => {
            Some(format!("has nothing to restore in {namespace}"))
        }
        None => None,
    };
    selection
}

pub(super) fn is_being_deleted(object: &Json) -> bool {
    object.pointer("/metadata/deletionTimestamp").is_some()
}

fn reason_to_leave_out(
    contents: &Contents,
    source: &StoredObject,
    object: &Json,
) -> Option<&'static str> {
    if is_being_deleted(object) {
        return Some("being deleted when the snapshot was taken");
    }
    let owners = json::items(object, "/metadata/ownerReferences");
    // Such as the claim of an ephemeral volume, or a network plugin's record of a pod.
    let is_pod = |owner: &Json| {
        json::text(owner, "/apiVersion") == "v1" && json::text(owner, "/kind") == "Pod"
    };
    if !owners.is_empty() && owners.iter().all(is_pod) {
        return Some(RECREATED);
    }
    if source.kind.is_custom {
        return None;
    }
    let controller = owners.iter().find(|it| it.get("controller").is_some_and(|it| it == true));
    let controller = controller.map(ObjectName::of);
    let is_workload_owned =
        controller.as_ref().is_some_and(|it| WORKLOAD_GROUPS.contains(&it.group()));
    let sibling = |collection: &str, name: &str| {
        let sibling = contents.find(&format!("{collection}/{}/{name}", source.namespace))?;
        contents.decode(sibling).ok().map(|decoded| decoded.json)
    };
    let is_recreated = match source.kind.name.as_str() {
        "Pod" | "ControllerRevision" => controller.is_some(),
        "ReplicaSet" | "Job" => is_workload_owned,
        "EndpointSlice" => {
            json::entry(object, "/metadata/labels", "endpointslice.kubernetes.io/managed-by")
                .is_some_and(|manager| manager.ends_with("-controller.k8s.io"))
        }
        "Endpoints" => sibling("services/specs", &source.name)
            .is_some_and(|service| service.pointer("/spec/selector").is_some()),
        "ConfigMap" => source.name == "kube-root-ca.crt",
        "ServiceAccount" => is_unconfigured_account(object),
        "Secret" if is_token_secret(object) => {
            let account =
                json::entry(object, "/metadata/annotations", "kubernetes.io/service-account.name");
            account.and_then(|name| sibling("serviceaccounts", name)).is_some_and(|account| {
                let mut listed = json::items(&account, "/secrets").iter();
                listed.any(|it| {
                    json::text(it, "/name") == source.name && is_generated_token(&account, it)
                })
            })
        }
        _ => false,
    };
    if is_recreated {
        return Some(RECREATED);
    }
    has_finished(source, object).then_some("finished, and would run again")
}

fn has_finished(source: &StoredObject, object: &Json) -> bool {
    let is_final = |condition: &Json| {
        matches!(json::text(condition, "/type"), "Complete" | "Failed")
            && json::text(condition, "/status") == "True"
    };
    match source.kind.name.as_str() {
        "Job" => json::items(object, "/status/conditions").iter().any(is_final),
        "Pod" => matches!(json::text(object, "/status/phase"), "Succeeded" | "Failed"),
        _ => false,
    }
}
