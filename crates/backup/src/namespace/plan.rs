//! Computes the steps of a restore from the snapshot's objects and the cluster's state.

use std::collections::BTreeMap;

use k3sup_rs_kube::discovery::ObjectName;
use k3sup_rs_kube::manifests::creation_rank;
use serde::Serialize;
use serde_json::Value as Json;

use super::adaptation::{self, is_token_secret, is_unconfigured_account};
use super::live::Collection;
use super::selection::{Candidate, is_being_deleted};
use super::volumes::{self, Volume, VolumeChange};
use super::{LeftOut, LiveState, Scope, Selection, UNFINISHED};
use crate::{StoredObject, json};

/// The kinds whose specification is immutable.
const IMMUTABLE_KINDS: [&str; 3] = ["Job", "PersistentVolumeClaim", "Pod"];

/// The effect of a step on its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Creates it.
    Create,
    /// Replaces the existing object.
    Overwrite,
    /// Reserves an existing volume for its restored claim.
    Rebind,
    /// Finishes an object that an interrupted restore created.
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
}

impl std::fmt::Debug for Step {
    /// Leaves out the body, which may be a Secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {}", self.action, self.object)
    }
}

#[derive(Clone)]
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

    /// Returns whether any step changes the cluster.
    pub fn has_changes(&self) -> bool {
        self.count(Action::Keep) < self.steps.len()
    }
}

/// Returns the steps that restore `selection`, or all reasons why it cannot be restored.
pub fn plan(selection: Selection, live: &LiveState, scope: &Scope) -> Result<Plan, Vec<String>> {
    let mut notes = Vec::new();
    if selection.is_partial() {
        notes.push(format!(
            "{} was being deleted or restored when the snapshot was taken, so objects may be missing",
            scope.namespace
        ));
    }
    let Selection { candidates, volumes, left_out, problems, cluster_uid, .. } = selection;
    let is_foreign = cluster_uid != live.cluster_uid;
    if is_foreign {
        notes.push("the snapshot is from another cluster".to_owned());
    }
    let mut planner = Planner { live, scope, is_foreign, volumes, steps: Vec::new(), problems };
    for candidate in candidates {
        planner.add(candidate);
    }
    let Planner { mut steps, mut problems, .. } = planner;
    if !problems.is_empty() {
        problems.dedup();
        return Err(problems);
    }
    let has_owner = |step: &Step| step.deferred.as_ref().is_some_and(|it| !it.owners.is_empty());
    steps.sort_by_key(|step| (step.stage, !has_owner(step)));
    Ok(Plan { steps, left_out, notes })
}

struct Planner<'a> {
    live: &'a LiveState,
    scope: &'a Scope,
    is_foreign: bool,
    volumes: BTreeMap<String, Candidate>,
    steps: Vec<Step>,
    problems: Vec<String>,
}

impl<'a> Planner<'a> {
    fn add(&mut self, mut candidate: Candidate) {
        let Some(collection) = self.collection(&mut candidate) else { return };
        let deferred = DeferredMetadata::of(&candidate, &collection.api_version);
        json::set(&mut candidate.object, "", "apiVersion", collection.api_version.as_str());
        adaptation::adapt(&mut candidate, self.scope);
        let name = ObjectName::of(&candidate.object);
        (candidate.source.namespace, candidate.source.name) = (name.namespace, name.name);
        let action = match collection.objects.get(&candidate.source.name) {
            Some(existing) if is_being_deleted(existing) => {
                self.problems.push(still_terminating(&candidate.source, existing));
                return;
            }
            Some(existing) => self.action_for_existing(&mut candidate, existing),
            None => {
                if candidate.source.kind.is("Service") {
                    self.release_taken_addresses(&mut candidate);
                } else if candidate.source.kind.is("PersistentVolumeClaim") {
                    self.bind(&mut candidate);
                }
                Action::Create
            }
        };
        let existing = collection.objects.get(&candidate.source.name);
        let deferred = deferred.filter(|_| existing.is_none_or(is_unfinished));
        self.push(action, candidate, collection, deferred);
    }

    fn push(
        &mut self,
        action: Action,
        Candidate { source, object, notes }: Candidate,
        collection: &Collection,
        deferred: Option<DeferredMetadata>,
    ) {
        let deferred = deferred.or_else(|| {
            let nothing = DeferredMetadata { owners: Vec::new(), managed_fields: Vec::new() };
            (action == Action::Finish).then_some(nothing)
        });
        // Custom resources follow the workloads, among which their operator or webhook may be.
        let stage = if source.kind.is_custom {
            2 * creation_rank("") + 1
        } else {
            2 * creation_rank(&source.kind.name)
        };
        let collection_path = collection.path.clone();
        self.steps.push(Step {
            action,
            object: source,
            notes,
            stage,
            body: object,
            collection_path,
            deferred,
        });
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
            candidate.notes.push("differs from the snapshot; --overwrite replaces it".to_owned());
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

    fn bind(&mut self, claim: &mut Candidate) {
        let name = json::text(&claim.object, "/spec/volumeName").to_owned();
        let (stored, live) = (self.volumes.remove(&name), self.live.volume(&name));
        let volume = Volume {
            stored: stored.as_ref().map(|it| &it.object),
            live,
            is_foreign: self.is_foreign,
        };
        let change = volumes::bind(claim, &volume, self.scope);
        let collection = self.live.collection("v1", "PersistentVolume");
        let (Some(change), Some(mut volume), Some(collection)) = (change, stored, collection)
        else {
            return;
        };
        adaptation::adapt(&mut volume, self.scope);
        volumes::reserve(&mut volume.object, &claim.object);
        let action = match change {
            VolumeChange::Reserve => Action::Rebind,
            VolumeChange::Recreate => {
                volume.notes.push("works only if its storage still exists".to_owned());
                Action::Create
            }
        };
        self.push(action, volume, collection, None);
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
