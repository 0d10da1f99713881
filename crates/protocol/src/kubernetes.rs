//! Instructions that a server carries out through its Kubernetes API.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use serde::{Deserialize, Serialize};

use super::maintenance::{ConditionRequest, ConditionState};
use super::pods::{KubeletRestart, PodRejection};
use super::{HelmReleaseSet, PodProbe};
use crate::health::{Applications, ClusterObjects, HealthProbe, HealthProbeResult, WorkloadState};

/// The means by which the executor on a server reaches the Kubernetes API.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KubernetesApi {
    /// The path of a kubeconfig on the server.
    pub kubeconfig: String,
    /// The K3s binary. Its `kubectl` sends the request if the kubeconfig cannot be used directly.
    pub k3s: Option<String>,
}

/// The text of a request or response. It may be a Secret, so `Debug` shows only its length.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ApiBody(pub String);

impl fmt::Debug for ApiBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}

/// The verb of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiVerb {
    /// Reads an object, a list or a text.
    Get,
    /// Creates an object in a collection.
    Create,
    /// Replaces an object.
    Update,
    /// Applies an object with server-side apply.
    Apply,
    /// Deletes an object or a collection.
    Delete,
}

/// One HTTP request to the API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApiRequest {
    /// The verb.
    pub verb: ApiVerb,
    /// The path and the query.
    pub path: String,
    /// The object as JSON.
    pub body: Option<ApiBody>,
}

/// The failure of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// The API server's reason, such as `NotFound`, or `None` if it did not respond.
    pub reason: Option<String>,
    /// The description.
    pub message: String,
}

impl ApiError {
    /// Creates an error that does not come from the API server.
    pub fn other(message: impl Into<String>) -> Self {
        Self { reason: None, message: message.into() }
    }

    /// Returns whether the API server rejected the request for `reason`.
    pub fn is(&self, reason: &str) -> bool {
        self.reason.as_deref() == Some(reason)
    }
}

impl fmt::Display for ApiError {
    /// Uses kubectl's wording.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Some(reason) => write!(f, "Error from server ({reason}): {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for ApiError {}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        Self::other(error.to_string())
    }
}

/// A question that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ApiQuery {
    /// The response to a GET request for a path: [`ApiAnswer::Response`].
    Get(String),
    /// The effect of [`ApiAction::StartMaintenance`]: [`ApiAnswer::Maintenance`].
    Maintenance(Maintenance),
    /// Whether [`ApiAction::FinishMaintenance`] is due on a node: [`ApiAnswer::Flag`].
    InMaintenance(String),
    /// The effect of [`ApiAction::SetNodeMetadata`]: [`ApiAnswer::Changes`].
    NodeMetadata(Vec<NodeMetadata>),
    /// Whether these nodes are Ready: [`super::ReadResult::Ready`].
    NodesReady(Vec<String>),

    /// The nodes that fail to create the sandbox of a pending pod: [`super::ReadResult::Names`].
    SandboxFailures,
    /// The effect of [`ApiAction::ApplyManifestSet`]: [`ApiAnswer::Manifests`].
    ManifestSet(ManifestSet),
    /// The state of the Nodes and the controllers: [`ApiAnswer::Health`].
    NodeHealth,
    /// The state of all objects that show the cluster's health: [`ApiAnswer::Health`].
    ClusterHealth,
    /// The results of probes from this host: [`ApiAnswer::HealthProbes`].
    HealthProbes(Vec<HealthProbe>),
    /// Whether the recorded workloads of a node have recovered: [`super::ReadResult::Ready`].
    WorkloadsRecovered(String),
    /// The state of the applications: [`ApiAnswer::Workloads`].
    Workloads,
    /// The effect of [`ApiAction::SetNodeMetadata`] on pods: [`ApiAnswer::NodeEffects`].
    NodeEffects(Vec<NodeMetadata>),
    /// The reasons why a drain could never complete: [`ApiAnswer::DrainObstacles`].
    DrainObstacles(Maintenance),
    /// Waits for the next change of any pod, and says whether there was one: [`ApiAnswer::Flag`].
    PodChange {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// The applications, with their pending rollouts: [`ApiAnswer::Applications`].
    Applications,
    /// The conditions that must hold before a node is disrupted: [`ApiAnswer::Conditions`].
    Conditions(ConditionRequest),
    /// The running pods that these kubelets would end when they start: [`ApiAnswer::PodRejections`].
    Readmission(Vec<KubeletRestart>),
    /// Those of these Nodes whose kubelets have missed a heartbeat, although the pods in their Services
    /// accept connections: [`super::ReadResult::Names`].
    ServingSilentNodes(Vec<String>),
    /// The ready pods on this Node that a drain would move: [`super::ReadResult::Names`].
    ReadyMovablePods(String),
}

/// A change to the cluster's objects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ApiAction {
    /// Sends one request: [`ApiAnswer::Response`].
    Send(ApiRequest),
    /// Records the ready pods of a node's workloads, and drains the node if that is requested.
    StartMaintenance(Maintenance),
    /// Undoes the cordon of a drain, and waits until the recorded pods are ready again.
    FinishMaintenance {
        /// The node's name.
        node: String,
        /// Whether to uncordon the node even if no drain has recorded the cordon.
        uncordon: bool,
        /// The timeout in milliseconds, of which 0 drops the record. `None` keeps the record for
        /// the next drain to wait on.
        timeout_ms: Option<u64>,
    },
    /// Sets the labels and taints that the inventory owns.
    SetNodeMetadata(Vec<NodeMetadata>),

    /// Creates the object at a path, or replaces it.
    Put {
        /// The object's path.
        path: String,
        /// The object as JSON.
        object: ApiBody,
    },
    /// Deletes the object or collection at a path, and waits until an object is gone.
    Delete(String),
    /// Creates a pod on each node, waits for its sandbox and deletes it: [`ApiAnswer::PodProbes`].
    ProbePods {
        /// The nodes' names.
        nodes: Vec<String>,
        /// The timeout for each pod, in milliseconds.
        timeout_ms: u64,
    },
    /// Applies the objects, and deletes those that an earlier call created and this one lacks, unless their source is
    /// empty: [`ApiAnswer::Manifests`].
    ApplyManifestSet {
        /// The inventory's objects.
        set: ManifestSet,
        /// How long to retry an object that the cluster cannot accept yet, in milliseconds. `None`
        /// leaves such objects out, and deletes nothing.
        timeout_ms: Option<u64>,
    },
    /// Cordons a node until [`Self::FinishMaintenance`], and evicts one ready pod of each workload
    /// from it, as far as the disruption budgets allow.
    EvictPods {
        /// The node's name.
        node: String,
        /// The workloads, as `Kind namespace/name`.
        workloads: BTreeSet<String>,
    },

    /// Writes every Secret back unchanged, so that the API server stores it with its current key.
    RewriteSecrets,
    /// Edits the cluster's record of pending rollouts.
    RecordRollouts {
        /// The entries to add.
        pending: BTreeSet<String>,
        /// The entries to remove.
        finished: BTreeSet<String>,
    },
    /// Deletes a pod of an outdated revision that blocks the rollout of this `StatefulSet`.
    ReplaceStuckPod(String),
    /// Evicts the pods that have an address from the former network of a node, without cordoning it.
    EvictStalePods(Maintenance),
    /// Takes the pods that stay on these nodes out of their Services for the next few seconds.
    WithdrawPods(Vec<String>),
    /// Creates a Deployment, waits until its pod reaches the scheduler, and deletes it. Fails with the part of the
    /// control plane that has not acted.
    ProbeControllers {
        /// The timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Asks the API server to admit a copy of a pod of each workload: [`ApiAnswer::Replacements`]. The argument
    /// is an earlier answer, or empty.
    ProbeReplacements(BTreeMap<String, bool>),
    /// Sends a heartbeat in the place of the kubelets of these Nodes.
    RenewLeases(Vec<String>),
}

impl ApiAction {
    /// Returns the longest time that the action waits, in milliseconds.
    pub fn wait_ms(&self) -> u64 {
        match self {
            Self::StartMaintenance(Maintenance { drain: Some(drain), .. }) => {
                // Jobs get the drain's timeout before the evictions do, and the probes take time too.
                2 * drain.timeout_ms + drain.ready_timeout_ms + 4 * API_WAIT_MS
            }
            Self::ApplyManifestSet { set: ManifestSet { helm: Some(helm), .. }, timeout_ms } => {
                helm.wait_ms(timeout_ms.unwrap_or_default())
            }
            // The objects and then the charts each get the timeout.
            Self::ApplyManifestSet { timeout_ms, .. } => {
                2 * (timeout_ms.unwrap_or_default() + API_WAIT_MS)
            }
            Self::FinishMaintenance { timeout_ms, .. } => {
                timeout_ms.unwrap_or_default() + 2 * API_WAIT_MS
            }
            Self::ProbePods { nodes, timeout_ms } => {
                timeout_ms.saturating_mul(nodes.len().div_ceil(super::POD_PROBES_AT_ONCE) as u64)
            }
            Self::RewriteSecrets => REWRITE_WAIT_MS,
            _ => 2 * API_WAIT_MS,
        }
    }
}

/// The time that an action waits for the API server or its controllers to fail over, in
/// milliseconds.
pub const API_WAIT_MS: u64 = 90_000;

/// The time for writing all Secrets of a large cluster, in milliseconds.
const REWRITE_WAIT_MS: u64 = 3_600_000;

/// The result of a query or an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiAnswer {
    /// The action is complete.
    Done,
    /// The API server's response.
    Response(Result<ApiBody, ApiError>),
    /// A yes or a no.
    Flag(bool),
    /// The effect of starting maintenance.
    Maintenance(MaintenancePlan),
    /// The objects that differ from the inventory.
    Changes(Vec<ObjectChange>),
    /// Each node's name and outcome.
    PodProbes(Vec<(String, PodProbe)>),
    /// The effect of applying the manifests.
    Manifests(ManifestReport),
    /// A summary of the cluster's objects.
    Health(Box<ClusterObjects>),
    /// The result of each probe.
    HealthProbes(Vec<HealthProbeResult>),
    /// The state of the applications.
    Workloads(Vec<WorkloadState>),
    /// The effect on each node whose labels or taints change.
    NodeEffects(Vec<NodeEffect>),
    /// What keeps a drain from completing, or would make it harmful.
    DrainObstacles(DrainObstacles),
    /// The applications, with their pending rollouts.
    Applications(Applications),
    /// The state of each condition, or `None` if the node is out of service already.
    Conditions(Option<Vec<ConditionState>>),
    /// The reasons for which restarted kubelets would end running pods.
    PodRejections(Vec<PodRejection>),
    /// The workloads whose next pod is admitted, and whether it pulls all its images at every start. The
    /// error names the workloads of the earlier answer whose next pod would no longer start.
    Replacements(Result<BTreeMap<String, bool>, String>),
}

/// What keeps a drain from completing, or would make it harmful.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainObstacles {
    /// The obstacles that the API shows.
    pub lasting: Vec<Problem>,
    /// The directories that are an obstacle if their files are on this node only.
    pub host_paths: Vec<MovingHostPath>,
    /// The labels that only this node has and that the inventory has not set, by the workload that selects them.
    pub needed_labels: BTreeMap<String, BTreeMap<String, String>>,
}

/// A `hostPath` of a workload whose pods a drain moves to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovingHostPath {
    /// The workload, as `Kind namespace/name`.
    pub workload: String,
    /// The path on the node.
    pub path: String,
    /// The nodes to which the pods may move.
    pub places: Vec<String>,
}

/// A disruption of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Maintenance {
    /// The node's name.
    pub node: String,
    /// The drain, unless the node keeps its pods.
    pub drain: Option<DrainOptions>,
}

/// The options of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DrainOptions {
    /// The timeout of the evictions, in milliseconds; 0 means none that a run would reach.
    pub timeout_ms: u64,
    /// How long to wait for the pods that earlier drains evicted, in milliseconds.
    pub ready_timeout_ms: u64,
    /// A label selector for the pods to evict; empty selects all.
    pub selector: String,
    /// Whether to evict pods that no controller would recreate.
    pub force: bool,
    /// Overrides the pods' own grace periods, in seconds.
    pub grace_period: Option<u64>,
    /// Whether the node leaves the cluster, so that the drain itself waits for the new pods.
    pub is_final: bool,
}

/// The effect of starting maintenance on a node. Objects are named `namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenancePlan {
    /// Whether there is anything to record or to cordon.
    pub is_due: bool,
    /// The pods to evict.
    pub evictions: Vec<String>,
    /// Those of them that no controller would recreate.
    pub unmanaged: Vec<String>,
    /// Descriptions of the disruption budgets that allow none of these evictions now.
    pub blocking_budgets: Vec<String>,
    /// Other facts that the operator should know.
    pub warnings: Vec<String>,
}

/// The labels and taints that the inventory gives a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeMetadata {
    /// The node's name.
    pub name: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
    /// The taints, as `key=value:effect` or `key:effect`.
    pub taints: Vec<String>,
}

/// The effect of new labels and taints on one node. Workloads are named `Kind namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEffect {
    /// The labels and taints that undo the change.
    pub previous: NodeMetadata,
    /// The workloads whose pods must move to another node.
    pub evicted: BTreeSet<String>,
    /// The workloads whose pods end, and can run on no other node.
    pub stranded: BTreeSet<String>,
    /// The workloads whose pods keep running until the kubelet restarts, and then have no node.
    pub unselected: BTreeSet<String>,
    /// The workloads whose pods keep running, but could not be replaced on any node.
    pub irreplaceable: BTreeSet<String>,
}

/// One object of the inventory's manifests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Manifest {
    /// The place of its definition, as `file:line:column`.
    pub origin: String,
    /// The object as JSON.
    pub object: ApiBody,
    /// Whether it was rendered from a secret, and so must not be shown.
    pub is_secret: bool,
}

/// The inventory's objects, and the sources from which objects may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManifestSet {
    /// The objects.
    pub manifests: Vec<Manifest>,
    /// The sources that yield no object, although the user has not said so.
    pub empty_sources: Vec<EmptySource>,
    /// Whether the distribution applies further manifests, which may create namespaces.
    pub has_other_sources: bool,
    /// The releases that the server installs with Helm. `None` leaves all releases alone.
    pub helm: Option<Box<HelmReleaseSet>>,
    /// The indices of those `manifests` that are only created, and never changed or deleted.
    #[serde(default)]
    pub install_once: BTreeSet<usize>,
}

impl ManifestSet {
    /// Creates a set from which nothing is missing.
    pub fn new(manifests: Vec<Manifest>) -> Self {
        Self { manifests, ..Self::default() }
    }

    /// Returns the releases that the server installs with Helm.
    pub fn releases(&self) -> &[super::HelmRelease] {
        self.helm.as_ref().map_or(&[], |helm| helm.releases.as_slice())
    }
}

/// A file or directory without objects, or a variable that is not defined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EmptySource {
    /// The name by which later runs recognize the source.
    pub name: String,
    /// The problem and its remedy.
    pub message: String,
    /// The kind of the source's objects, if it can define only one.
    pub kind: Option<String>,
}

impl EmptySource {
    /// Creates a source that can define objects of any kind.
    pub fn new(name: impl Into<String>, message: impl Into<String>) -> Self {
        Self { name: name.into(), message: message.into(), kind: None }
    }
}

/// The expected or actual effect of applying a [`ManifestSet`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestReport {
    /// The objects that differ from the inventory. Only a query lists them.
    pub changes: Vec<ObjectChange>,
    /// Messages for the user, which name each object that is deleted or kept.
    pub warnings: Vec<String>,
    /// The edits after which an application starts without its files. Only a query lists them.
    pub lost_storage: Vec<String>,
    /// The value for [`HelmReleaseSet::plain_installations`](crate::HelmReleaseSet::plain_installations).
    pub plain_installations: Vec<String>,
    /// A hash of each existing object that would be changed or deleted. It covers secrets, and must not be shown.
    pub live_digests: BTreeMap<String, ApiBody>,
    /// The error that ended the action.
    pub failure: Option<ApiError>,
}

/// The difference between an object and the inventory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    /// The object, as `Kind namespace/name`.
    pub object: String,
    /// What a run does about it.
    pub kind: ObjectChangeKind,
    /// The object as YAML before the change, with secrets masked.
    pub before: Option<String>,
    /// The object as YAML after the change, with secrets masked.
    pub after: Option<String>,
}

/// The kind of an [`ObjectChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChangeKind {
    /// The object is created.
    Create,
    /// The object is changed.
    Update,
    /// The object is deleted.
    Delete,
    /// The object is as the inventory says, and only its ownership is recorded.
    Record,
    /// The object has left the inventory, but is not deleted, for this reason.
    Keep(String),
    /// The API server rejects the object, for this reason.
    Invalid(String),
}
