//! Decides which objects of a snapshot are restored.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_kube::discovery::ObjectName;
use serde::Serialize;
use serde_json::Value as Json;

use super::adaptation::{is_generated_token, is_token_secret, is_unconfigured_account};
use super::dependents::{self, Dependent};
use super::{Scope, UNFINISHED, copies, helm};
use crate::protobuf::UNKNOWN_FIELD;
use crate::{Contents, DecodedObject, Selector, StoredObject, json};

pub(super) const RECREATED: &str = "recreated by a controller";

/// The built-in kinds that recreate the pods that they control.
const POD_CONTROLLERS: [&str; 7] =
    ["DaemonSet", "Job", "Node", "Pod", "ReplicaSet", "ReplicationController", "StatefulSet"];

/// An object to restore.
pub(super) struct Candidate {
    pub(super) source: StoredObject,
    pub(super) object: Json,
    pub(super) notes: Vec<String>,
    /// Set if the object is restored only together with its workload.
    pub(super) dependent: Option<Dependent>,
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
    /// Those of them whose files the caller provides.
    pub(super) filled_volumes: BTreeSet<String>,
    /// All volumes that had a claim, in any namespace, each with the reference to it.
    pub(super) claimed_volumes: Vec<(StoredObject, Json)>,
    /// All of Helm's records in the namespace, unless it is copied.
    pub(super) helm_records: Vec<Json>,
    /// The names of the definitions whose versions a webhook converted.
    pub(super) converted_definitions: BTreeSet<String>,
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

    /// Returns the claims that had a volume, each with that volume.
    pub fn bound_claims(&self) -> impl Iterator<Item = (&Json, &Json)> {
        let claims = self.candidates.iter().filter(|it| it.source.kind.is("PersistentVolumeClaim"));
        claims.filter_map(|it| {
            Some((
                &it.object,
                &self.volumes.get(json::text(&it.object, "/spec/volumeName"))?.object,
            ))
        })
    }

    /// Declares that the caller provides the files of the local volume `name`. Its claim gets it back, with
    /// `suffix` added to its name and its path.
    pub fn fill_volume(&mut self, name: &str, suffix: &str) {
        let Some(mut volume) = self.volumes.remove(name) else { return };
        let claims =
            self.candidates.iter_mut().filter(|it| it.source.kind.is("PersistentVolumeClaim"));
        let new_name = format!("{name}{suffix}");
        for claim in claims.filter(|it| json::text(&it.object, "/spec/volumeName") == name) {
            json::set(&mut claim.object, "/spec", "volumeName", new_name.as_str());
        }
        for pointer in ["/metadata/name", "/spec/local/path", "/spec/hostPath/path"] {
            if let Some(Json::String(text)) =
                volume.object.pointer_mut(pointer).filter(|_| !suffix.is_empty())
            {
                *text = format!("{}{suffix}", text.trim_end_matches('/'));
            }
        }
        volume.source.name.clone_from(&new_name);
        self.filled_volumes.insert(new_name.clone());
        self.volumes.insert(new_name, volume);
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
        Some(Candidate { source: source.clone(), object, notes, dependent: None })
    }

    /// Moves the candidates that are `unwanted` to the objects that are left out.
    pub(super) fn leave_out(
        &mut self,
        reason: &'static str,
        mut unwanted: impl FnMut(&Candidate) -> bool,
    ) {
        let removed = self.candidates.extract_if(.., |it| unwanted(it));
        self.left_out.extend(removed.map(|it| LeftOut { object: it.source, reason }));
    }

    /// Adds what the controllers of the selected workloads would not recreate.
    fn add_dependents(&mut self, contents: &Contents, objects: &[&StoredObject], scope: &Scope) {
        let built_in = || objects.iter().filter(|it| !it.kind.is_custom && !it.kind.is_ephemeral());
        let decoded: Vec<_> = built_in().filter_map(|it| contents.decode(it).ok()).collect();
        let mut found = dependents::find(decoded.iter().map(|it| &it.json));
        for source in built_in() {
            let Some(dependent) = found.remove(&(source.kind.name.clone(), source.name.clone()))
            else {
                continue;
            };
            let is_selected = |kind: &str, name: &str| {
                self.candidates.iter().any(|it| it.source.kind.is(kind) && it.source.name == name)
            };
            if is_selected(&dependent.workload.kind, &dependent.workload.name)
                && !is_selected(&source.kind.name, &source.name)
                && !scope.exclude.iter().any(|it| it.matches(source))
                && let Some(mut candidate) = self.accept(source, contents.decode(source), scope)
            {
                self.left_out.retain(|it| it.object.key != source.key);
                candidate.notes.push(dependent.note.clone());
                self.candidates.push(Candidate { dependent: Some(dependent), ..candidate });
            }
        }
    }

    /// Adds the facts about other objects that the plan depends on.
    fn add_context(&mut self, contents: &Contents, scope: &Scope) {
        let definitions: BTreeSet<_> =
            self.candidates.iter().filter_map(|it| definition_name(&it.source)).collect();
        for source in contents.objects() {
            let decode = || contents.decode(source).map_or_default(|it| it.json);
            if source.kind.is("PersistentVolume") {
                let claim = decode().pointer("/spec/claimRef").cloned();
                self.claimed_volumes.extend(claim.map(|claim| (source.clone(), claim)));
            } else if source.kind.is("CustomResourceDefinition") {
                if definitions.contains(&source.name) && has_conversion_webhook(&decode()) {
                    self.converted_definitions.insert(source.name.clone());
                }
            } else if !scope.is_copy()
                && source.namespace == scope.namespace
                && helm::release_of(source).is_some()
            {
                self.helm_records.push(decode());
            }
        }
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
        let object = decoded.as_ref().map_or(&Json::Null, |it| &it.json);
        let not_copied =
            copies::reason_to_leave_out(source, object, scope).filter(|_| scope.is_copy());
        let reason = match &decoded {
            _ if is_namespace => None,
            _ if scope.exclude.iter().any(matches) => Some("excluded"),
            _ if not_copied.is_some() => not_copied,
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
    selection.add_dependents(contents, &objects, scope);
    selection.add_volumes(contents, scope);
    selection.add_context(contents, scope);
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

/// Returns the name of the `CustomResourceDefinition` of a custom resource.
pub(super) fn definition_name(StoredObject { kind, .. }: &StoredObject) -> Option<String> {
    kind.is_custom.then(|| format!("{}.{}", kind.plural, kind.group))
}

pub(super) fn has_conversion_webhook(definition: &Json) -> bool {
    json::text(definition, "/spec/conversion/strategy") == "Webhook"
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
    let sibling = |collection: &str, name: &str| {
        let sibling = contents.find(&format!("{collection}/{}/{name}", source.namespace))?;
        contents.decode(sibling).ok().map(|decoded| decoded.json)
    };
    // Such as the claim of an ephemeral volume, or a network plugin's record of a pod.
    let comes_with_pod = |owner: &Json| {
        json::text(owner, "/apiVersion") == "v1"
            && json::text(owner, "/kind") == "Pod"
            && !sibling("pods", json::text(owner, "/name"))
                .is_some_and(|pod| is_needed_by(source, &pod))
    };
    if !owners.is_empty() && owners.iter().all(comes_with_pod) {
        return Some(RECREATED);
    }
    if source.kind.is_custom {
        let takes_snapshot = source.kind.group == "snapshot.storage.k8s.io"
            && object.pointer("/spec/source/persistentVolumeClaimName").is_some();
        return takes_snapshot
            .then_some("would take a new snapshot of the volume under the old name");
    }
    let controller = dependents::controller(object).map_or_default(ObjectName::of);
    let is_recreated = match source.kind.name.as_str() {
        "Pod" if controller.group().contains('.') => {
            return Some("left to the operator that owns it");
        }
        "Pod" => POD_CONTROLLERS.contains(&controller.kind.as_str()),
        "ControllerRevision" => !controller.kind.is_empty(),
        "ReplicaSet" => controller.group() == "apps",
        // The API server's own Service.
        "Service" | "Endpoints" | "EndpointSlice"
            if source.namespace == "default" && source.name == "kubernetes" =>
        {
            true
        }
        "Job" if controller.group() == "batch" && controller.kind == "CronJob" => {
            return Some("an earlier run of a CronJob");
        }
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
    has_finished(object).then_some("finished, and would run again")
}

/// Returns whether `pod` is restored itself, and nothing would recreate the object that it owns.
fn is_needed_by(owned: &StoredObject, pod: &Json) -> bool {
    let is_mounted =
        |volume: &Json| json::text(volume, "/persistentVolumeClaim/claimName") == owned.name;
    let is_restored =
        dependents::controller(pod).is_none() && !has_finished(pod) && !is_being_deleted(pod);
    is_restored
        && (["ConfigMap", "Secret", "Service"].iter().any(|kind| owned.kind.is(kind))
            || (owned.kind.is("PersistentVolumeClaim")
                && json::items(pod, "/spec/volumes").iter().any(is_mounted)))
}

pub(super) fn has_finished(object: &Json) -> bool {
    let is_final = |condition: &Json| {
        matches!(json::text(condition, "/type"), "Complete" | "Failed")
            && json::text(condition, "/status") == "True"
    };
    match json::text(object, "/kind") {
        "Job" => json::items(object, "/status/conditions").iter().any(is_final),
        "Pod" => matches!(json::text(object, "/status/phase"), "Succeeded" | "Failed"),
        _ => false,
    }
}
