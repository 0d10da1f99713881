//! Computes the steps of a restore from the snapshot's objects and the cluster's state.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_kube::discovery::ObjectName;
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::adaptation::{self, is_token_secret, is_unconfigured_account};
use super::live::Collection;
use super::selection::{Candidate, RECREATED, is_being_deleted};
use super::volumes::{self, Volume, VolumeChange};
use super::{
    LeftOut, LiveState, Scope, Selection, UNFINISHED, admission, copies, dependents, helm, order,
    settings,
};
use crate::{StoredObject, json};

/// The kinds whose specification is immutable.
const IMMUTABLE_KINDS: [&str; 3] = ["Job", "PersistentVolumeClaim", "Pod"];

/// The note on an object that is kept although it differs.
const KEPT_EDIT: &str = "differs from the snapshot; --overwrite replaces it";

/// The effect of a step on its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Creates it.
    Create,
    /// Replaces the existing object.
    Overwrite,
    /// Reserves an existing volume for the claim that it had.
    Rebind,
    /// Finishes an object that an earlier step or an interrupted restore created.
    Finish,
    /// Leaves the existing object as it is.
    Keep,
}

/// The restore of one object.
#[derive(Clone, Serialize)]
pub struct Step {
    /// The effect.
    pub action: Action,
    /// The object, under its name in the cluster.
    #[serde(flatten)]
    pub object: StoredObject,
    /// The ways in which the result differs from the snapshot, and other facts to consider.
    pub notes: Vec<String>,
    /// The position in the order of creation. A step may need all steps of earlier stages.
    #[serde(skip)]
    pub stage: u8,
    #[serde(skip)]
    pub(super) body: Json,
    #[serde(skip)]
    pub(super) collection_path: String,
    /// The metadata that is set when all objects exist, if the object has to be finished.
    #[serde(skip)]
    pub(super) deferred: Option<DeferredMetadata>,
    #[serde(skip)]
    pub(super) followup: Option<Followup>,
}

/// The part of an object that it does not have when it is created.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Followup {
    /// The status of a custom resource, which is written at once.
    Status(Json),
    /// The volume that Kubernetes has to bind to a claim before workloads start.
    Volume(String),
    /// The Pod Security level of a Namespace.
    SecurityLevel(String),
    /// All limits of a `LimitRange`. Those on claims come last, because they also reject updates.
    Limits(Vec<Json>),
}

impl Step {
    fn new(action: Action, candidate: Candidate, collection: &Collection) -> Self {
        Self {
            action,
            object: candidate.source,
            notes: candidate.notes,
            stage: 0,
            body: candidate.object,
            collection_path: collection.path.clone(),
            deferred: None,
            followup: None,
        }
    }

    pub(super) fn writes_object(&self) -> bool {
        matches!(self.action, Action::Create | Action::Overwrite)
    }
}

impl std::fmt::Debug for Step {
    /// Leaves out the body, which may be a Secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {}", self.action, self.object)
    }
}

#[derive(Clone, Default)]
pub(super) struct DeferredMetadata {
    pub(super) owners: Vec<Json>,
    /// The field managers, if the object was written with server-side apply. Creating an object
    /// assigns all fields to its creator, with whom the next apply would then conflict.
    pub(super) managed_fields: Vec<Json>,
}

impl DeferredMetadata {
    fn of(candidate: &Candidate, api_version: &str) -> Option<Self> {
        let owners = json::items(&candidate.object, "/metadata/ownerReferences").to_vec();
        let mut managed_fields = json::items(&candidate.object, "/metadata/managedFields").to_vec();
        let is_same_version = json::text(&candidate.object, "/apiVersion") == api_version;
        if !(is_same_version
            && managed_fields.iter().any(|it| json::text(it, "/operation") == "Apply"))
        {
            managed_fields.clear();
        }
        // The label on the Namespace marks snapshots that are taken during the restore.
        let is_needed = !owners.is_empty()
            || !managed_fields.is_empty()
            || candidate.source.kind.is("Namespace");
        is_needed.then_some(Self { owners, managed_fields })
    }
}

/// The steps of a restore.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// The objects that are not restored.
    pub left_out: Vec<LeftOut>,
    /// Facts to consider before confirming.
    pub notes: Vec<String>,
}

impl Plan {
    /// Returns the number of steps with this `action`.
    pub fn count(&self, action: Action) -> usize {
        self.steps.iter().filter(|step| step.action == action).count()
    }

    /// Returns the steps in the order in which they are finished: the Namespace last, and before it
    /// the limits that would reject the update of a claim.
    pub fn finishing_order(&self) -> Vec<&Step> {
        let mut steps: Vec<_> = self.steps.iter().rev().collect();
        steps.sort_by_key(|it| (it.object.kind.is("Namespace"), it.object.kind.is("LimitRange")));
        steps
    }

    /// Returns whether any step changes the cluster.
    pub fn has_changes(&self) -> bool {
        self.count(Action::Keep) < self.steps.len()
    }
}

/// Returns whether `plan` keeps an object that [`Scope::overwrite`] would replace.
pub fn keeps_edits(plan: &Plan) -> bool {
    plan.steps.iter().flat_map(|step| &step.notes).any(|note| note == KEPT_EDIT)
}

/// Returns the steps that restore `selection`, or all reasons why it cannot be restored.
pub fn plan(
    mut selection: Selection,
    live: &LiveState,
    scope: &Scope,
) -> Result<Plan, Vec<String>> {
    let mut notes = Vec::new();
    if selection.is_partial() {
        notes.push(format!(
            "{} was being deleted or restored when the snapshot was taken, so objects may be missing",
            scope.namespace
        ));
    }
    notes.extend(helm::keep_live_histories(&mut selection, live, scope));
    selection
        .leave_out(RECREATED, |it| !dependents::is_needed(it, live, scope.target(), &mut notes));
    notes.dedup();
    let Selection {
        candidates,
        volumes,
        filled_volumes,
        claimed_volumes,
        left_out,
        problems,
        cluster_uid,
        ..
    } = selection;
    let is_foreign = cluster_uid != live.cluster_uid;
    if is_foreign {
        notes.push("the snapshot is from another cluster".to_owned());
    }
    let mut planner =
        Planner { live, scope, is_foreign, volumes, filled_volumes, steps: Vec::new(), problems };
    for candidate in candidates {
        planner.add(candidate);
    }
    for (volume, claim) in claimed_volumes {
        notes.extend(planner.protect(volume, claim));
    }
    planner.note_free_volumes();
    let Planner { mut steps, mut problems, .. } = planner;
    if !problems.is_empty() {
        problems.dedup();
        return Err(problems);
    }
    settings::add_notes(&mut steps, live, scope);
    let namespaces = live.collection("v1", "Namespace");
    order::arrange(&mut steps, namespaces.and_then(|it| it.objects.get(scope.target())));
    Ok(Plan { steps, left_out, notes })
}

struct Planner<'a> {
    live: &'a LiveState,
    scope: &'a Scope,
    is_foreign: bool,
    volumes: BTreeMap<String, Candidate>,
    filled_volumes: BTreeSet<String>,
    steps: Vec<Step>,
    problems: Vec<String>,
}

impl<'a> Planner<'a> {
    fn add(&mut self, mut candidate: Candidate) {
        let Some(collection) = self.collection(&mut candidate) else { return };
        let deferred = DeferredMetadata::of(&candidate, &collection.api_version);
        json::set(&mut candidate.object, "", "apiVersion", collection.api_version.as_str());
        adaptation::adapt(&mut candidate, self.scope);
        if self.scope.is_copy() {
            copies::detach(&mut candidate, self.scope);
        }
        let name = ObjectName::of(&candidate.object);
        (candidate.source.namespace, candidate.source.name) = (name.namespace, name.name);
        let existing = collection.objects.get(&candidate.source.name);
        let action = match existing {
            Some(existing) if is_being_deleted(existing) => {
                self.problems.push(still_terminating(&candidate.source, existing));
                return;
            }
            Some(existing) => self.action_for_existing(&mut candidate, existing),
            None => {
                if candidate.source.kind.is("Service") {
                    self.release_taken_addresses(&mut candidate);
                }
                Action::Create
            }
        };
        let is_new = existing.is_none_or(is_unfinished);
        let followup = match &candidate.source.kind {
            kind if kind.is("PersistentVolumeClaim") => self.bind(&mut candidate, existing),
            kind if kind.is("LimitRange") && is_new => {
                admission::remove_claim_limits(&mut candidate.object).map(Followup::Limits)
            }
            kind if kind.is_custom => {
                self.status(&mut candidate, collection, existing.filter(|_| !is_new))
            }
            _ => None,
        };
        let needs_label = existing.is_some()
            || matches!(followup, Some(Followup::Limits(_) | Followup::Status(_)));
        let deferred = match action {
            _ if is_new => deferred.or_else(|| needs_label.then(DeferredMetadata::default)),
            Action::Overwrite => deferred.map(|it| DeferredMetadata { owners: Vec::new(), ..it }),
            _ => None,
        };
        self.steps.push(Step { deferred, followup, ..Step::new(action, candidate, collection) });
    }

    /// Decides about the status of a custom resource, in which an operator may keep identifiers.
    fn status(
        &self,
        candidate: &mut Candidate,
        collection: &Collection,
        existing: Option<&Json>,
    ) -> Option<Followup> {
        let Candidate { object, notes, .. } = candidate;
        let mut status = object.get("status")?.clone();
        match (existing, self.scope.is_copy(), collection.has_status_subresource) {
            (Some(existing), false, _) if existing.get("status") != Some(&status) => {
                notes.push("keeps its current status, which differs from the snapshot".to_owned());
            }
            (None, true, true) => {
                json::remove(object, "", &["status"]);
                notes.push("drops its status, which describes the original".to_owned());
            }
            (None, true, false) => notes.push("has the status of the original".to_owned()),
            (None, false, true) => {
                json::remove(object, "", &["status"]);
                notes.push("gets its status back".to_owned());
                // Generations start over, and the operator has seen none of them.
                if status.get("observedGeneration").is_some_and(Json::is_number) {
                    json::set(&mut status, "", "observedGeneration", 0);
                }
                return Some(Followup::Status(status));
            }
            _ => {}
        }
        None
    }

    /// Returns the collection that serves `candidate`, or records that there is none.
    fn collection(&mut self, candidate: &mut Candidate) -> Option<&'a Collection> {
        let ObjectName { api_version, kind, .. } = ObjectName::of(&candidate.object);
        let Some(collection) = self.live.collection(&api_version, &kind) else {
            let stored = &candidate.source.kind;
            self.problems.push(if stored.is_custom {
                format!(
                    "the cluster does not serve {kind} in {api_version}: install the \
                     CustomResourceDefinition {}.{} with that version, or pass --exclude {stored}",
                    stored.plural, stored.group
                )
            } else {
                format!(
                    "the cluster does not serve {kind} in {api_version}: pass --exclude {stored}, \
                     and convert the output of `snapshot show` yourself"
                )
            });
            return None;
        };
        if collection.api_version != api_version {
            // An empty selector matched no pod in policy/v1beta1, and matches all in policy/v1.
            let selector = candidate.object.pointer("/spec/selector").and_then(Json::as_object);
            if kind == "PodDisruptionBudget" && selector.is_some_and(serde_json::Map::is_empty) {
                json::remove(&mut candidate.object, "/spec", &["selector"]);
            }
            candidate.notes.push(format!("moves from {api_version} to {}", collection.api_version));
        }
        Some(collection)
    }

    fn action_for_existing(&self, candidate: &mut Candidate, existing: &Json) -> Action {
        let kind = &candidate.source.kind;
        let is_immutable = IMMUTABLE_KINDS.iter().any(|name| kind.is(name))
            || (kind.is("Secret") && is_token_secret(existing));
        let differs = !is_immutable && adaptation::differs(&candidate.object, existing);
        // With `--only`, the Namespace is just the place for the objects.
        let is_requested = self.scope.only.is_empty() || !kind.is("Namespace");
        if differs && is_requested && (self.scope.overwrite || is_unconfigured_account(existing)) {
            if !self.scope.overwrite {
                candidate.notes.push("is as Kubernetes created it, so nothing is lost".to_owned());
            }
            return Action::Overwrite;
        }
        candidate.notes.clear();
        if is_unfinished(existing) {
            return Action::Finish;
        }
        if differs && is_requested {
            candidate.notes.push(KEPT_EDIT.to_owned());
        } else if is_immutable && self.scope.overwrite {
            candidate.notes.push("is immutable, and is not overwritten".to_owned());
        }
        Action::Keep
    }

    fn release_taken_addresses(&self, service: &mut Candidate) {
        let ips = json::items(&service.object, "/spec/clusterIPs").iter().filter_map(Json::as_str);
        let mut ips = ips.chain(std::iter::once(json::text(&service.object, "/spec/clusterIP")));
        if let Some(taken) = ips.find(|ip| self.live.cluster_ips.contains(*ip)) {
            service.notes.push(format!("gets a new cluster IP: {taken} is taken"));
            adaptation::release_cluster_ips(&mut service.object);
        }
        let is_taken = |port| self.live.node_ports.contains(&port);
        for port in adaptation::release_node_ports(&mut service.object, is_taken) {
            service.notes.push(format!("gets a new node port: {port} is taken"));
        }
    }

    /// Adds the step that gives `claim` its volume back, if there is one.
    fn bind(&mut self, claim: &mut Candidate, existing: Option<&Json>) -> Option<Followup> {
        let name = json::text(&claim.object, "/spec/volumeName").to_owned();
        let (stored, live) = (self.volumes.get(&name), self.live.volume(&name));
        let is_filled = self.filled_volumes.contains(&name);
        let volume = Volume {
            is_filled,
            stored: stored.map(|it| &it.object),
            live,
            is_foreign: self.is_foreign,
        };
        let change = match existing {
            Some(existing) => volumes::bind_existing(claim, existing, &volume, self.scope),
            None => volumes::bind(claim, &volume, self.live, self.scope),
        }?;
        let collection = self.live.collection("v1", "PersistentVolume")?;
        let mut volume = self.volumes.remove(&name)?;
        let mut reference = volumes::reference(&claim.object);
        // A lost claim needs its UID on the volume, and a pending one is bound sooner. But if that
        // got another volume first, Kubernetes would apply the reclaim policy to this one.
        if let Some(existing) = existing
            && (json::text(existing, "/spec/volumeName") == name
                || live.is_none_or(volumes::is_retained))
        {
            json::set(&mut reference, "", "uid", json::text(existing, "/metadata/uid"));
        }
        adaptation::adapt(&mut volume, self.scope);
        volumes::reserve(&mut volume.object, reference);
        let action = match change {
            VolumeChange::Reserve => Action::Rebind,
            VolumeChange::Recreate if is_filled => Action::Create,
            VolumeChange::Recreate => {
                volume.notes.push("works only if its storage still exists".to_owned());
                Action::Create
            }
        };
        self.steps.push(Step::new(action, volume, collection));
        Some(Followup::Volume(name))
    }

    fn has_step(&self, kind: &str, name: &str) -> bool {
        self.steps.iter().any(|it| it.object.kind.is(kind) && it.object.name == name)
    }

    /// Reserves a free volume for the `claim` whose data it has, if a restored object might take
    /// it. Returns a note if a workload might instead start without that data.
    fn protect(&mut self, source: StoredObject, mut claim: Json) -> Option<String> {
        let collection = self.live.collection("v1", "PersistentVolume")?;
        let volume = self
            .live
            .volume(&source.name)
            .filter(|_| !self.has_step("PersistentVolume", &source.name))?;
        let (namespace, name) = (json::text(&claim, "/namespace"), json::text(&claim, "/name"));
        let is_ours = namespace == self.scope.namespace;
        // The claims that an operator creates are not known.
        let is_at_risk = self
            .steps
            .iter()
            .filter(|it| it.writes_object())
            .any(|it| volumes::may_bind(it, volume) || (is_ours && it.object.kind.is_custom));
        if is_at_risk && volumes::is_free(volume) && (is_ours || volumes::is_retained(volume)) {
            let notes =
                vec![format!("is reserved for the claim {namespace}/{name}, whose data it had")];
            json::remove(&mut claim, "", &["resourceVersion", "uid"]);
            let object = json!({ "spec": { "claimRef": claim } });
            let candidate = Candidate { source, object, notes, dependent: None };
            self.steps.push(Step::new(Action::Rebind, candidate, collection));
            return None;
        }
        let stays_released = namespace == self.scope.target()
            && json::text(volume, "/status/phase") == "Released"
            && !self.has_step("PersistentVolumeClaim", name);
        (stays_released && (is_at_risk || self.scope.only.is_empty()))
            .then(|| format!("{source} has the data of the claim {name}, which is not restored"))
    }

    /// Names the volumes that Kubernetes may bind instead of provisioning an empty one.
    fn note_free_volumes(&mut self) {
        let name = |volume| json::text(volume, "/metadata/name");
        let is_free =
            |it: &&'a Json| volumes::is_free(it) && !self.has_step("PersistentVolume", name(it));
        let free: Vec<_> = self.live.objects("v1", "PersistentVolume").filter(is_free).collect();
        for step in self.steps.iter_mut().filter(|it| it.writes_object()) {
            let matching = free.iter().copied().filter(|it| volumes::may_bind(step, it));
            let names = matching.map(name).collect::<Vec<_>>().join(", ");
            if !names.is_empty() {
                step.notes
                    .push(format!("may bind an existing volume, with any data on it: {names}"));
            }
        }
    }
}

pub(super) fn is_unfinished(object: &Json) -> bool {
    json::entry(object, "/metadata/labels", UNFINISHED).is_some()
}

fn still_terminating(name: &StoredObject, object: &Json) -> String {
    let conditions = json::items(object, "/status/conditions").iter();
    let causes = conditions
        .filter(|it| name.kind.is("Namespace") && json::text(it, "/status") == "True")
        .map(|it| format!(" ({})", json::text(it, "/message")));
    format!(
        "{name} is still being deleted{}: wait until it is gone, or pass --into OTHER",
        causes.collect::<Vec<_>>().concat()
    )
}
