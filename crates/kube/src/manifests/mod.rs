//! Applies the inventory's manifests with server-side apply, and deletes what has left them.
//!
//! A `ConfigMap` lists the objects that were applied. Of these, only objects that k3sup-rs created
//! are ever deleted, and never one whose deletion would destroy other data.

mod account;
mod addons;
pub(crate) mod applying;
mod chart_settings;
pub(crate) mod charts;
mod consequences;
mod deleted_claims;
mod dependents;
mod display;
mod handover;
mod ingresses;
mod ledger;
mod limits;
mod listing;
mod mounts;
mod next_pod;
mod normalizing;
mod ownership;
mod parsing;
mod planning;
mod prediction;
pub(crate) mod pruning;
mod quotas;
mod readers;
pub(crate) mod references;
mod rejections;
mod releases;
mod resolving;
mod services;
mod sharing;
mod ssh_port;
mod sub_paths;
mod successors;
mod takeover;
mod target_ports;
mod unchanged;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_protocol::{ApiError, Manifest, ManifestSet, ObjectChange, ObjectChangeKind};
use serde_json::Value as Json;

pub(crate) use self::applying::apply;
pub use self::applying::rollout_entries;
pub use self::display::{mask_secret, to_yaml};
pub(crate) use self::ledger::recorded_names;
pub use self::parsing::{check_unique, parse, parse_as_kubectl, set_default_namespace};
pub(crate) use self::planning::plan;
pub use self::pruning::PROTECTED_KINDS;
pub use self::references::pod_spec;
pub(crate) use self::releases::Record;
pub use self::releases::{encode_chart_file, release_digest};
use crate::Client;
use crate::discovery::{Discovery, ObjectName};
use crate::json::{items, text};

/// The [`Manifest::origin`] of the objects that stand for the entries of `charts`.
pub const CHARTS_ORIGIN: &str = "`charts`";

/// The name under which the API server records the fields that k3sup-rs owns.
const FIELD_MANAGER: &str = "k3sup-rs";

/// A parsed [`Manifest`].
struct Desired<'a> {
    manifest: &'a Manifest,
    name: ObjectName,
    object: Json,
    /// The ways in which `object` differs from the manifest, and other facts for the user.
    warnings: Vec<String>,
    /// The reason why the object must not be created or changed.
    refusal: Option<String>,
    /// Whether its entry has `install_once`.
    install_once: bool,
    /// Whether `up` has created it as such, and that installation is unfinished.
    is_installing: bool,
    /// The live object, if this run must not apply the manifest. It is null if there is none.
    left_alone: Option<Json>,
    /// The warning that a tool has taken over the release of this chart.
    takeover: Option<String>,
}

impl<'a> Desired<'a> {
    fn new(manifest: &'a Manifest) -> Self {
        let mut object: Json = serde_json::from_str(&manifest.object.0).unwrap_or_default();
        let warnings: Vec<String> = normalizing::remove_overridden_variables(&mut object)
            .iter()
            .map(|name| format!("the variable {name} is repeated: only its last value is applied"))
            .collect();
        Self {
            manifest,
            name: ObjectName::of(&object),
            object,
            warnings,
            refusal: None,
            install_once: false,
            is_installing: false,
            left_alone: None,
            takeover: None,
        }
    }

    /// Returns whether this is an entry of `charts` whose release K3s must let go of once it is installed.
    fn hands_over_release(&self) -> bool {
        self.install_once && self.manifest.origin == CHARTS_ORIGIN
    }

    /// Returns whether K3s has let go of the release of this entry of `charts`, given its `live` object.
    fn has_detached_release(&self, live: &Json) -> bool {
        self.manifest.origin == CHARTS_ORIGIN && charts::is_detached(live)
    }

    fn message(&self, text: &str) -> String {
        format!("{}: {}: {text}", self.manifest.origin, self.name)
    }

    /// Returns the message of an error about this object. The API server may quote its values.
    fn describe(&self, error: &ApiError, remedy: Option<Remedy>) -> String {
        let message = match error.message.split_once("Invalid value") {
            Some((start, _)) if self.manifest.is_secret => format!("{start}Invalid value"),
            _ => error.message.clone(),
        };
        self.message(&remedy.map_or_else(|| message.clone(), |it| format!("{message}; {it}")))
    }

    /// Returns the object's own warnings and those of the API server, which may quote its values.
    fn all_warnings(&self, from_server: &[String]) -> Vec<String> {
        let masked = |warning: &String| {
            let parts =
                warning.split('"').zip([false, self.manifest.is_secret].into_iter().cycle());
            let parts: Vec<&str> =
                parts.map(|(part, hide)| if hide { MASK } else { part }).collect();
            self.message(&parts.join("\""))
        };
        self.warnings.iter().chain(from_server).map(masked).collect()
    }

    /// Returns a hash of the manifest of a Job that removes itself when it has finished.
    fn job_digest(&self) -> Option<String> {
        let ttl = self.object.pointer("/spec/ttlSecondsAfterFinished");
        (self.name.kind == "Job" && ttl.is_some_and(Json::is_number)).then(|| {
            let mut object = self.object.clone();
            object.sort_all_objects();
            STANDARD.encode(Sha256::digest(object.to_string().as_bytes()))
        })
    }
}

/// Parses the manifests, and sorts them so that each follows what it needs.
fn in_order(manifests: &[Manifest]) -> Vec<Desired<'_>> {
    sorted(manifests.iter().map(Desired::new).collect())
}

fn sorted(mut desired: Vec<Desired<'_>>) -> Vec<Desired<'_>> {
    desired.sort_by_key(|desired| creation_rank(&desired.name.kind));
    desired
}

/// Returns the changes that `manifests` make to a cluster that does not exist yet.
pub fn creations(manifests: &[Manifest]) -> Vec<ObjectChange> {
    let creation = |desired: &Desired<'_>| {
        let (before, after) =
            display::sides(None, Some(&desired.object), desired.manifest.is_secret);
        ObjectChange {
            object: desired.name.to_string(),
            kind: ObjectChangeKind::Create,
            before,
            after,
        }
    };
    in_order(manifests).iter().map(creation).collect()
}

/// Like [`creations`], but includes the Helm releases.
pub fn creations_of_set(set: &ManifestSet) -> Vec<ObjectChange> {
    let releases = set.releases().iter().map(releases::creation);
    creations(&set.manifests).into_iter().chain(releases).collect()
}

/// Returns the position of `kind` in the order of creation.
pub fn creation_rank(kind: &str) -> u8 {
    match kind {
        "Namespace" | "CustomResourceDefinition" => 0,
        "PriorityClass" | "StorageClass" | "LimitRange" | "ServiceAccount" | "Role"
        | "ClusterRole" => 1,
        "RoleBinding" | "ClusterRoleBinding" | "ConfigMap" | "Secret" | "PersistentVolume"
        | "NetworkPolicy" => 2,
        "PersistentVolumeClaim" | "Service" => 3,
        // These would reject objects until their own controllers run.
        "ResourceQuota"
        | "APIService"
        | "MutatingWebhookConfiguration"
        | "ValidatingWebhookConfiguration" => 5,
        _ => 4,
    }
}

/// Returns whether two objects can be applied at once. Others may compete for a port or a volume, or be checked
/// by a webhook against those before them.
fn may_go_together(one: &ObjectName, next: &ObjectName) -> bool {
    let is_independent = |name: &ObjectName| {
        matches!(
            (name.group(), name.kind.as_str()),
            ("", "ConfigMap" | "Namespace" | "Secret" | "ServiceAccount")
                | ("apps" | "rbac.authorization.k8s.io", _)
                | ("batch", "CronJob")
                | ("networking.k8s.io", "NetworkPolicy")
        )
    };
    is_independent(one)
        && is_independent(next)
        && creation_rank(&one.kind) == creation_rank(&next.kind)
}

pub(crate) fn apply_path(path: &str) -> String {
    format!("{path}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict")
}

/// Returns whether `error` says that the object itself is wrong.
fn is_invalid(error: &ApiError) -> bool {
    // Server-side apply reports an unknown field or a wrong type as an internal error.
    error.is("Invalid")
        || error.is("BadRequest")
        || error.message.contains("failed to create typed patch object")
        || error.message.contains("error decoding from json")
}

/// Returns the path and the contents of the object `name`, if it exists.
async fn find(
    client: &Client,
    discovery: &mut Discovery<'_>,
    name: &ObjectName,
) -> Result<Option<(String, Json)>, ApiError> {
    let Some(path) = discovery.path(name).await? else { return Ok(None) };
    Ok(client.find(&path).await?.map(|object| (path, object)))
}

fn uid(object: &Json) -> String {
    text(object, "/metadata/uid").to_owned()
}
