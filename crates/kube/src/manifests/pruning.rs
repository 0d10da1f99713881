//! Decides what happens to the objects that have left the inventory.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use futures::{StreamExt as _, stream};
use k3sup_rs_protocol::{ApiError, EmptySource, ObjectChange, ObjectChangeKind};
use serde::Deserialize as _;
use serde_json::{Value as Json, json};

use super::dependents::{self, HELM_POLICY, HELM_RELEASE, Metadata, PartialObject};
use super::ledger::{Entry, Ledger};
use super::references::Users;
use super::{Desired, FIELD_MANAGER, items, listing, may_go_together, text, uid};
use crate::Client;
use crate::access::is_grant;
use crate::client::retry;
use crate::discovery::{Discovery, ObjectName};

/// The kinds whose deletion destroys objects or data that the inventory does not describe.
pub const PROTECTED_KINDS: [&str; 6] = [
    "CustomResourceDefinition",
    "Namespace",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "VolumeSnapshot",
    "VolumeSnapshotContent",
];

/// The annotations or labels that keep an object, each with one item of its value.
const KEEP_MARKS: [(&str, &str); 6] = [
    ("k3sup-rs/keep", "true"),
    (HELM_POLICY, "keep"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
    ("argocd.argoproj.io/sync-options", "Prune=false"),
    ("argocd.argoproj.io/sync-options", "Prune=confirm"),
    ("argocd.argoproj.io/sync-options", "Delete=false"),
];

/// The annotations with which deployment tools mark their objects.
const TOOL_ANNOTATIONS: [(&str, &str); 4] = [
    (HELM_RELEASE, "Helm"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("kapp.k14s.io/identity", "kapp"),
    ("objectset.rio.cattle.io/owner-name", "K3s or Rancher"),
];

/// The field manager to which Kubernetes assigns the fields whose writer it has not recorded.
const UNKNOWN_MANAGER: &str = "before-first-apply";

/// The field managers of deployment tools that may not use server-side apply.
const TOOL_MANAGERS: [&str; 4] =
    ["argocd-application-controller", "argocd-controller", "helm", "kubectl-client-side-apply"];

/// The controllers that use server-side apply to fill in one field of other people's objects.
const FIELD_CONTROLLERS: [&str; 2] =
    ["cert-manager-cainjector", "clusterrole-aggregation-controller"];

/// The kinds that controllers derive from their owner, with copies of its annotations or labels.
const DERIVED_KINDS: [&str; 3] = ["ControllerRevision", "EndpointSlice", "ReplicaSet"];

/// The number of deletions that get a message each.
const SINGLE_MESSAGES_MAX: usize = 10;

/// The fate of an object that has left the inventory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is gone, or the inventory has it under another name.
    Forget,
    /// It stays for this reason, and leaves the ledger.
    Keep(String),
    /// It stays for this reason, and a later run decides again.
    Postpone(String),
    /// It is deleted, and these dependents with it.
    Delete(Vec<String>),
}

/// An object that is in the ledger, but not in the inventory.
pub(super) struct StaleObject {
    pub(super) name: ObjectName,
    pub(super) path: String,
    /// The object, or the list of the objects of a release.
    pub(super) live: Json,
    pub(super) fate: Fate,
}

impl StaleObject {
    pub(super) fn objects(&self) -> &[Json] {
        self.live.as_array().map_or(std::slice::from_ref(&self.live), Vec::as_slice)
    }

    pub(super) fn is_deleted(&self) -> bool {
        matches!(self.fate, Fate::Delete(_))
    }

    pub(super) fn is_postponed(&self) -> bool {
        matches!(self.fate, Fate::Postpone(_))
    }

    /// Tells the user the object's fate. `deleted` is "was deleted" or "would be deleted".
    pub(super) fn message(&self, deleted: &str) -> Option<String> {
        let outcome = match &self.fate {
            Fate::Forget => return None,
            Fate::Keep(reason) => format!("has left the inventory, but is kept: {reason}"),
            Fate::Postpone(reason) => format!("is not pruned: {reason}"),
            Fate::Delete(others) if others.is_empty() => {
                format!("has left the inventory, and {deleted}")
            }
            Fate::Delete(others) => {
                format!("has left the inventory, and {deleted} with {}", others.join(", "))
            }
        };
        Some(format!("{} {outcome}", self.name))
    }

    pub(super) fn change(&self) -> Option<ObjectChange> {
        let kind = match &self.fate {
            Fate::Postpone(_) => return None,
            Fate::Forget => ObjectChangeKind::Record,
            Fate::Keep(reason) => ObjectChangeKind::Keep(reason.clone()),
            Fate::Delete(_) => ObjectChangeKind::Delete,
        };
        // The contents are not shown, because they may have been rendered from a secret.
        let before = self.is_deleted().then(|| format!("{}\n", self.name));
        Some(ObjectChange { object: self.name.to_string(), kind, before, after: None })
    }
}

/// Tells the user the fates of `objects`. Many plain deletions share a message, so that they hide no other.
pub(super) fn describe<'a>(
    objects: impl Iterator<Item = &'a StaleObject>,
    is_done: bool,
) -> Vec<String> {
    let (one, many) = if is_done { ("was", "were") } else { ("would be", "would be") };
    let (mut plain, mut others): (Vec<_>, Vec<_>) =
        objects.partition(|object| object.fate == Fate::Delete(Vec::new()));
    if plain.len() <= SINGLE_MESSAGES_MAX {
        others.splice(..0, plain.drain(..));
    }
    let names: Vec<_> = plain.iter().map(|object| object.name.to_string()).collect();
    let summary = (!names.is_empty()).then(|| {
        format!(
            "{} objects have left the inventory, and {many} deleted: {}",
            names.len(),
            names.join(", ")
        )
    });
    let deleted = format!("{one} deleted");
    summary.into_iter().chain(others.iter().filter_map(|object| object.message(&deleted))).collect()
}

/// Decides about each entry that is not `desired`. `staying` has the UIDs of the desired objects.
pub(super) async fn stale_objects(
    client: &Client,
    ledger: &Ledger,
    desired: &[Desired<'_>],
    empty_sources: &[EmptySource],
    mut staying: BTreeSet<String>,
) -> Result<Vec<StaleObject>, ApiError> {
    let is_desired = |entry: &&Entry| desired.iter().any(|other| other.name.is_same(&entry.name));
    let entries: Vec<&Entry> = ledger.entries.iter().filter(|entry| !is_desired(entry)).collect();
    let names = entries.iter().map(|entry| &entry.name).collect();
    let (found, mut stale) =
        (listing::find_all(&mut Discovery::new(client), client, names).await?, Vec::new());
    for (entry, found) in entries.into_iter().zip(found) {
        let (path, live) =
            found.and_then(|found| Some((found.path, found.live?))).unwrap_or_default();
        let fate = if live.is_null() || staying.contains(&uid(&live)) {
            Fate::Forget
        } else if let Some(source) = ledger.possible_source(empty_sources, &entry.name)
            && !entry.install_once
        {
            Fate::Postpone(source.message.clone())
        } else {
            let reason = entry.reason_to_keep().or_else(|| reason_to_keep(&live, &[FIELD_MANAGER]));
            reason.map_or(Fate::Delete(Vec::new()), Fate::Keep)
        };
        stale.push(StaleObject { name: entry.name.clone(), path, live, fate });
    }
    Box::pin(super::handover::spare_charts(client, &mut stale)).await?;
    let mut owners = Vec::new();
    for object in &stale {
        if object.is_deleted() {
            owners.push(&object.live);
        } else {
            staying.insert(uid(&object.live));
        }
    }
    let all_owned = dependents::list_owned(client, &owners).await;
    let mut leaving = BTreeSet::new();
    for object in stale.iter_mut().filter(|object| object.is_deleted()) {
        let owned = all_owned.as_ref().map(|all| dependents::of(&object.live, all));
        object.fate = match &owned {
            Ok(owned) => fate_of_owner(owned, &staying),
            Err(error) => Fate::Postpone(format!("cannot list the objects that it owns: {error}")),
        };
        if object.is_deleted() {
            leaving.extend(owned.iter().flatten().map(|it| it.metadata.uid.clone()));
            leaving.insert(uid(&object.live));
        }
    }
    let mut users = Users::new(client, &leaving);
    // The old pods of a rollout keep serving until the new ones work, and may have to restart.
    for object in stale.iter_mut().filter(|object| object.is_deleted()) {
        let name = ObjectName::of(&object.live);
        let user = match users.pod_that_needs(&name).await? {
            Some(pod) => Some(format!("pod {pod}")),
            None => Box::pin(users.object_that_needs(&name, desired)).await?,
        };
        if let Some(user) = user {
            object.fate = Fate::Postpone(format!("the {user} still uses it"));
        }
    }
    // Nothing is a reason to leave somebody an access that the inventory has ended.
    for object in stale.iter_mut().filter(|it| it.fate != Fate::Forget && is_grant(&it.name)) {
        object.fate = Fate::Delete(Vec::new());
    }
    Ok(stale)
}

/// Deletes the accounts and bindings that have left `cluster_users`. This precedes all that may fail or wait.
pub(super) async fn withdraw_grants(
    client: &Client,
    ledger: &Ledger,
    desired: &[Desired<'_>],
    messages: &mut Vec<String>,
) -> Result<(), ApiError> {
    let mut grants = ledger.clone();
    grants.entries.retain(|entry| is_grant(&entry.name));
    let stale = retry(|| stale_objects(client, &grants, desired, &[], BTreeSet::new())).await?;
    delete(client, &stale, messages).await
}

/// Deletes those of `stale` whose fate that is, in the reverse order of their creation. `messages` name each
/// object that has met its fate, even after an error.
pub(super) async fn delete(
    client: &Client,
    stale: &[StaleObject],
    messages: &mut Vec<String>,
) -> Result<(), ApiError> {
    let groups = stale.chunk_by(|one, next| {
        one.name.kind == next.name.kind || may_go_together(&one.name, &next.name)
    });
    // After a failure, the requests that were sent must still end, so that they are reported.
    let (failure, mut done) = (&OnceLock::new(), Vec::new());
    for objects in groups.rev() {
        let delete = |object| async move {
            if failure.get().is_some() {
                return None;
            }
            let result = delete_one(client, object).await;
            result.map(|()| object).map_err(|error| failure.set(error)).ok()
        };
        let deletions: Vec<_> = objects.iter().rev().map(delete).collect();
        done.extend(
            stream::iter(deletions).buffered(listing::CONCURRENCY).collect::<Vec<_>>().await,
        );
    }
    messages.extend(describe(done.into_iter().flatten(), true));
    failure.get().cloned().map_or(Ok(()), Err)
}

async fn delete_one(client: &Client, object: &StaleObject) -> Result<(), ApiError> {
    if !object.is_deleted() {
        return Ok(());
    }
    // A Job would orphan its pods by default.
    let path = format!("{}?propagationPolicy=Background", object.path);
    retry(|| client.delete(&path)).await
}

/// Leaves the deletions among `stale` to a later run.
pub(super) fn postpone_deletions(stale: &mut [StaleObject], reason: &str) {
    for object in stale.iter_mut().filter(|object| object.is_deleted()) {
        object.fate = Fate::Postpone(reason.to_owned());
    }
}

/// Returns why `live` must stay. The field managers in `ours` write on behalf of the inventory.
pub(super) fn reason_to_keep(live: &Json, ours: &[&str]) -> Option<String> {
    let Ok(PartialObject { kind, metadata }) = PartialObject::deserialize(live) else {
        return Some("its metadata cannot be read".to_owned());
    };
    if let Some(key) = keep_mark(&metadata) {
        return Some(format!("it is marked with {key}"));
    }
    let is_protected = PROTECTED_KINDS.contains(&kind.as_str());
    // Kubernetes records no writer for a Namespace that was applied without any field.
    let manager = other_manager(live, &metadata, ours);
    if let Some(manager) = manager.filter(|it| !is_protected || *it != UNKNOWN_MANAGER) {
        return Some(format!("another tool manages it now ({manager})"));
    }
    let writes_data = |entry: &&Json| {
        !ours.contains(&text(entry, "/manager")) && entry.pointer("/fieldsV1/f:data").is_some()
    };
    let entries = items(live, "/metadata/managedFields");
    if kind == "Secret" {
        if let Some(entry) = entries.iter().find(writes_data) {
            return Some(format!("it holds data that {} has written", text(entry, "/manager")));
        }
        // Kubernetes records no writers for an object that was applied without any field.
        if entries.is_empty() && live.get("data").is_some() {
            return Some("it holds data that its manifest did not have".to_owned());
        }
    }
    is_protected.then(|| "deleting it would delete its contents too".to_owned())
}

fn keep_mark(metadata: &Metadata) -> Option<&'static str> {
    KEEP_MARKS.into_iter().find_map(|(key, wanted)| {
        let values = metadata.annotations.get(key).into_iter().chain(metadata.labels.get(key));
        let mut parts = values.flat_map(|value| value.split(','));
        parts.any(|part| part.trim().eq_ignore_ascii_case(wanted)).then_some(key)
    })
}

/// Names a tool or controller that also manages the object. An edit, such as scaling, is none.
fn other_manager<'a>(live: &'a Json, metadata: &'a Metadata, ours: &[&str]) -> Option<&'a str> {
    let entries = items(live, "/metadata/managedFields");
    let is_ours = entries.iter().any(|entry| ours.contains(&text(entry, "/manager")));
    let secret_defaults = json!({ "f:type": {} });
    let manager = entries.iter().find_map(|entry| {
        let name = Some(text(entry, "/manager")).filter(|name| !ours.contains(name))?;
        let applies = text(entry, "/operation") == "Apply"
            && text(entry, "/subresource").is_empty()
            && !FIELD_CONTROLLERS.contains(&name);
        let is_default = name == UNKNOWN_MANAGER && entry.get("fieldsV1") == Some(&secret_defaults);
        ((!is_ours && !is_default) || applies || TOOL_MANAGERS.contains(&name)).then_some(name)
    });
    let tool = TOOL_ANNOTATIONS.iter().find(|(key, tool)| {
        metadata.annotations.contains_key(*key)
            && !ours.iter().any(|it| it.eq_ignore_ascii_case(tool))
    });
    let is_controller = |owner: &&Json| owner.get("controller") == Some(&Json::Bool(true));
    let controller = metadata.owner_references.iter().find(is_controller);
    tool.map(|(_, tool)| *tool).or(manager).or(controller.map(|owner| text(owner, "/kind")))
}

pub(super) fn fate_of_owner(dependents: &[&PartialObject], staying: &BTreeSet<String>) -> Fate {
    let mut names = Vec::new();
    for object in dependents {
        let is_derived = DERIVED_KINDS.contains(&object.kind.as_str());
        if PROTECTED_KINDS.contains(&object.kind.as_str())
            || staying.contains(&object.metadata.uid)
            || (!is_derived && keep_mark(&object.metadata).is_some())
        {
            return Fate::Keep(format!("deleting it would delete {} too", object.name()));
        }
        if !is_derived {
            names.push(object.name().to_string());
        }
    }
    Fate::Delete(names)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_secret_stays_if_it_has_data_that_no_manifest_holds() {
        let reason = |field: &str| {
            let fields = json!([
                { "manager": FIELD_MANAGER, "operation": "Apply", "fieldsV1": { "f:data": {} } },
                { "manager": "kubectl-patch", "operation": "Update", "fieldsV1": { field: {} } },
            ]);
            reason_to_keep(
                &json!({ "kind": "Secret", "metadata": { "managedFields": fields } }),
                &[FIELD_MANAGER],
            )
        };
        assert_eq!(reason("f:data").unwrap(), "it holds data that kubectl-patch has written");
        assert_eq!(reason("f:metadata"), None);
    }

    #[test]
    fn marks_and_other_tools_keep_an_object_but_edits_do_not() {
        let is_kept = |annotations: Json, manager: &str, operation: &str, subresource: &str| {
            let fields = json!([
                { "manager": FIELD_MANAGER, "operation": "Apply" },
                { "manager": manager, "operation": operation, "subresource": subresource },
            ]);
            let metadata = json!({ "annotations": annotations, "managedFields": fields });
            reason_to_keep(&json!({ "kind": "Secret", "metadata": metadata }), &[FIELD_MANAGER])
                .is_some()
        };
        let argo = json!({ "argocd.argoproj.io/sync-options": "Replace=true, Prune=false" });
        assert!(is_kept(argo, "kubectl-annotate", "Update", ""));
        assert!(is_kept(json!({ HELM_RELEASE: "a" }), "kubectl-annotate", "Update", ""));
        assert!(is_kept(json!({}), "kustomize-controller", "Apply", ""));
        assert!(is_kept(json!({}), "kubectl-client-side-apply", "Update", ""));
        assert!(!is_kept(json!({ "k3sup-rs/keep": "false" }), "kubectl-edit", "Update", ""));
        assert!(!is_kept(json!({}), "operator", "Apply", "status"));
        assert!(!is_kept(json!({}), "clusterrole-aggregation-controller", "Apply", ""));
    }

    #[test]
    fn an_owner_stays_if_any_of_its_dependents_must() {
        let fate = |kind: &str, staying: &str| {
            // The owners form a cycle.
            let all = [(kind, "c", "b"), ("Pod", "b", "a"), ("Job", "a", "c")].map(
                |(kind, uid, owner)| {
                    let metadata =
                        json!({ "name": uid, "uid": uid, "ownerReferences": [{ "uid": owner }] });
                    serde_json::from_value(json!({ "kind": kind, "metadata": metadata })).unwrap()
                },
            );
            let dependents = dependents::of(&json!({ "metadata": { "uid": "a" } }), &all);
            fate_of_owner(&dependents, &[staying.to_owned()].into())
        };
        assert_eq!(fate("Secret", ""), Fate::Delete(vec!["Pod b".into(), "Secret c".into()]));
        assert_matches!(fate("Secret", "c"), Fate::Keep(_));
        assert_matches!(fate("PersistentVolumeClaim", ""), Fate::Keep(_));
    }
}
