//! The fields of Kubernetes objects that k3sup-rs reads. All others are ignored.

mod controllers;
mod extensions;
mod services;
mod storage;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::health::{NodeState, PolicyEnforcement};
use serde::Deserialize;

pub(crate) use self::controllers::{Controller, Event, Job, Lease, LeaseSpec};
pub(crate) use self::extensions::{ApiService, Webhook, WebhookConfiguration};
pub use self::services::{ADDRESS_CONDITION, SHARED_ADDRESS};
pub(crate) use self::services::{EndpointSlice, Endpoints, Service, ServicePort, TargetPort};
pub(crate) use self::storage::{Claim, PersistentVolume, StorageClass};

/// The labels or annotations of an object.
pub type Labels = BTreeMap<String, String>;

/// An object with its `spec` and `status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Object<Spec: Default, Status: Default> {
    /// The metadata.
    pub metadata: Metadata,
    /// The desired state.
    pub spec: Spec,
    /// The observed state.
    pub status: Status,
}

/// A Node.
pub type Node = Object<NodeSpec, NodeStatus>;
pub(crate) type Pod = Object<PodSpec, PodStatus>;
pub(crate) type DisruptionBudget = Object<BudgetSpec, BudgetStatus>;
pub(crate) type NetworkPolicy = Object<Unread, Unread>;

/// A part of an object that is not read.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Unread {}

/// Returns the time since `timestamp` by this host's clock, or zero if it is missing, invalid or ahead.
pub(crate) fn age(timestamp: Option<&str>) -> Duration {
    let time = timestamp.and_then(|it| humantime::parse_rfc3339(it).ok());
    time.and_then(|it| it.elapsed().ok()).unwrap_or_default()
}

/// The metadata of an object.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    /// The name.
    pub name: String,
    pub(crate) resource_version: String,
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) generation: u64,
    pub(crate) labels: Labels,
    pub(crate) annotations: Labels,
    pub(crate) owner_references: Vec<OwnerReference>,
    pub(crate) finalizers: Vec<String>,
    pub(crate) creation_timestamp: Option<String>,
    pub(crate) deletion_timestamp: Option<String>,
}

impl Metadata {
    /// Returns `namespace/name`.
    pub(crate) fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns the identity of the object, which is of this `kind`.
    pub(crate) fn identity(&self, kind: &str) -> ObjectRef {
        ObjectRef::new(kind, &self.namespace, &self.name)
    }

    /// Returns the time since the object's creation.
    pub(crate) fn age(&self) -> Duration {
        age(self.creation_timestamp.as_deref())
    }

    /// Returns whether Helm has installed the object as part of this release.
    pub(crate) fn is_in_release(&self, namespace: &str, name: &str) -> bool {
        self.release() == Some((namespace, name))
    }

    /// Returns the namespace and the name of the Helm release that the object is a part of.
    pub(crate) fn release(&self) -> Option<(&str, &str)> {
        let value = |key: &str| self.annotations.get(key).map(String::as_str);
        value("meta.helm.sh/release-namespace").zip(value("meta.helm.sh/release-name"))
    }

    /// Returns the owner that manages the object.
    pub(crate) fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references.iter().find(|owner| owner.controller)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OwnerReference {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) controller: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    reason: String,
    pub(crate) message: String,
    pub(crate) last_transition_time: Option<String>,
}

fn condition<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.kind == kind)
}

/// The `spec` of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// The network of the node's pods; empty until it is assigned.
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    pub(crate) unschedulable: bool,
    pub(crate) taints: Vec<Taint>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Taint {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) effect: String,
}

/// The `status` of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    conditions: Vec<Condition>,
    addresses: Vec<NodeAddress>,
    #[serde(rename = "nodeInfo")]
    node_info: NodeInfo,
    images: Vec<NodeImage>,
    capacity: BTreeMap<String, serde_json::Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeImage {
    names: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeInfo {
    kubelet_version: String,
    #[serde(rename = "bootID")]
    boot_id: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

/// A kubelet's response to `/configz`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct KubeletSettings {
    pub(crate) kubeletconfig: KubeletConfiguration,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct KubeletConfiguration {
    #[serde(rename = "clusterDNS")]
    pub(crate) cluster_dns: Vec<String>,
    pub(crate) cluster_domain: String,
}

impl Node {
    /// Returns the reason that the node is not Ready.
    pub(crate) fn problem(&self) -> Option<&str> {
        match condition(&self.status.conditions, "Ready") {
            Some(ready) if ready.status == "True" => None,
            Some(ready) => Some(&ready.message),
            None => Some("its kubelet has not reported yet"),
        }
    }

    /// Returns the ID of the boot that its kubelet has last reported.
    pub(crate) fn boot_id(&self) -> &str {
        &self.status.node_info.boot_id
    }

    /// Summarizes the node's health.
    pub(crate) fn state(&self) -> NodeState {
        let adverse = ["DiskPressure", "MemoryPressure", "PIDPressure", "NetworkUnavailable"];
        let holds = |kind: &&str| {
            condition(&self.status.conditions, kind).is_some_and(|it| it.status == "True")
        };
        let mut state = NodeState::default();
        state.name.clone_from(&self.metadata.name);
        state.problem = self.problem().map(str::to_owned);
        state.version.clone_from(&self.status.node_info.kubelet_version);
        state.is_cordoned = self.spec.unschedulable;
        state.is_cordoned_by_stop = crate::maintenance::is_cordoned_by_stop(self);
        state.pressures = adverse.into_iter().filter(holds).map(str::to_owned).collect();
        self.internal_ip().unwrap_or_default().clone_into(&mut state.address);
        if self.metadata.annotations.contains_key("flannel.alpha.coreos.com/backend-type") {
            state.flannel_network.clone_from(&self.spec.pod_cidr);
            state.registered_at.clone_from(&self.metadata.creation_timestamp);
        }
        state.policies = self.policy_enforcement();
        state
    }

    pub(crate) fn policy_enforcement(&self) -> PolicyEnforcement {
        let text = self.metadata.annotations.get(PolicyEnforcement::ANNOTATION);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the node's amount of `resource`, in CPUs or bytes.
    pub(crate) fn capacity(&self, resource: &str) -> Option<f64> {
        Some(crate::quantity::parse(self.status.capacity.get(resource)?)? / 1000.0)
    }

    /// Returns whether the node reports `image`. It lists only its largest images.
    pub(crate) fn has_image(&self, image: &str) -> bool {
        let mut names = self.status.images.iter().flat_map(|it| it.names.iter().flatten());
        names.any(|name| {
            matches!(name.strip_suffix(image), Some("" | "docker.io/" | "docker.io/library/"))
        })
    }

    /// Returns all its addresses and host names.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.status.addresses.iter().map(|entry| entry.address.as_str())
    }

    /// Returns the node's first internal address.
    pub fn internal_ip(&self) -> Option<&str> {
        let internal = self.status.addresses.iter().find(|address| address.kind == "InternalIP");
        internal.map(|address| address.address.as_str())
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodSpec {
    pub(crate) node_name: String,
    pub(crate) restart_policy: String,
    pub(crate) host_network: bool,
    pub(crate) runtime_class_name: Option<String>,
    pub(crate) scheduler_name: String,
    pub(crate) resource_claims: Vec<Unread>,
    pub(crate) node_selector: Labels,
    pub(crate) affinity: Affinity,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) volumes: Vec<PodVolume>,
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Container {
    pub(crate) image: String,
    pub(crate) image_pull_policy: String,
    pub(crate) ports: Vec<PortMapping>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) resources: serde_json::Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Lifecycle {
    pub(crate) pre_stop: Hook,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Hook {
    pub(crate) http_get: Option<Unread>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PortMapping {
    pub(crate) name: String,
    pub(crate) container_port: u16,
    pub(crate) host_port: u16,
    #[serde(rename = "hostIP")]
    pub(crate) host_ip: String,
    pub(crate) protocol: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Affinity {
    pub(crate) node_affinity: NodeAffinity,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Toleration {
    pub(crate) key: String,
    pub(crate) operator: String,
    pub(crate) value: String,
    pub(crate) effect: String,
    #[serde(rename = "tolerationSeconds")]
    pub(crate) seconds: Option<i64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodVolume {
    pub(crate) persistent_volume_claim: ClaimReference,
    pub(crate) host_path: Option<HostPath>,
    pub(crate) empty_dir: Option<Unread>,
    pub(crate) ephemeral: Option<Unread>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HostPath {
    path: String,
}

/// The host paths that every node has for itself. A device may be on one node only.
const SYSTEM_DIRECTORIES: [&str; 13] = [
    "/dev/hugepages",
    "/dev/mqueue",
    "/dev/shm",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/usr",
    "/var/lib/kubelet",
    "/var/lib/rancher/k3s/agent",
    "/var/log",
    "/var/run",
];

impl HostPath {
    /// Returns the path, unless every node has the same there.
    pub(crate) fn data(&self) -> Option<&str> {
        let is_common = ["", "/dev"].contains(&self.path.trim_end_matches('/'))
            || SYSTEM_DIRECTORIES.iter().any(|it| std::path::Path::new(&self.path).starts_with(it));
        (!is_common).then_some(&self.path)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClaimReference {
    pub(crate) claim_name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    /// The cause for which a kubelet has failed the pod, such as `Evicted`.
    pub(crate) reason: String,
    pub(crate) message: String,
    #[serde(rename = "podIP")]
    pub(crate) pod_ip: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<Address>,
    conditions: Vec<Condition>,
    init_container_statuses: Vec<ContainerStatus>,
    container_statuses: Vec<ContainerStatus>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Address {
    ip: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContainerStatus {
    name: String,
    /// It changes whenever the container starts again.
    #[serde(rename = "containerID")]
    pub(crate) id: String,
    pub(crate) state: ContainerState,
    pub(crate) last_state: ContainerState,
}

impl ContainerStatus {
    fn failure(&self) -> Option<&StateReason> {
        let ordinary = ["ContainerCreating", "PodInitializing", "Completed", "Unknown"];
        self.state.stopped().filter(|it| !ordinary.contains(&it.reason.as_str()))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerState {
    waiting: Option<StateReason>,
    terminated: Option<StateReason>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StateReason {
    #[serde(rename = "finishedAt")]
    pub(crate) finished_at: Option<String>,
    #[serde(rename = "exitCode")]
    pub(crate) exit_code: Option<i32>,
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl ContainerState {
    /// Returns the reason that the container is not running.
    pub(crate) fn stopped(&self) -> Option<&StateReason> {
        self.waiting.as_ref().or(self.terminated.as_ref())
    }
}

impl Pod {
    /// Parses the template of a Deployment, `StatefulSet` or `DaemonSet`.
    pub(crate) fn of_template(workload: &serde_json::Value) -> Option<Self> {
        Self::deserialize(workload.pointer("/spec/template")?).ok()
    }

    /// Returns its path in the API.
    pub(crate) fn path(&self) -> String {
        crate::discovery::object_path("v1", "Pod", &self.metadata.namespace, &self.metadata.name)
    }

    pub(crate) fn containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.status.init_container_statuses.iter().chain(&self.status.container_statuses)
    }

    /// Returns the runtime's IDs of its init containers that keep running.
    pub(crate) fn sidecar_ids(&self) -> impl Iterator<Item = &str> {
        let running =
            self.status.init_container_statuses.iter().filter(|it| it.state.stopped().is_none());
        running.filter_map(|it| Some(it.id.split_once("://")?.1))
    }

    /// Returns the name of the running init container that the others wait for. Earlier running ones are sidecars.
    pub(crate) fn unfinished_init_container(&self) -> Option<&str> {
        condition(&self.status.conditions, "Initialized").filter(|it| it.status != "True")?;
        let mut containers = self.status.init_container_statuses.iter();
        containers.rfind(|it| it.state.stopped().is_none()).map(|it| it.name.as_str())
    }

    /// Returns its addresses of both families.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let all = self.status.pod_ips.iter().map(|it| &it.ip).chain([&self.status.pod_ip]);
        all.filter_map(|it| it.parse().ok())
    }

    /// Describes the readiness gates that keep it unready although its containers are ready.
    pub(crate) fn unmet_gates(&self) -> Option<&str> {
        let ready = condition(&self.status.conditions, "Ready")?;
        (ready.reason == "ReadinessGatesNotReady").then_some(&ready.message)
    }

    /// Returns the state of a container that has crashed or cannot start.
    pub(crate) fn failure(&self) -> Option<&StateReason> {
        self.containers().find_map(ContainerStatus::failure)
    }

    /// Returns the latest end of the container that [`Self::failure`] is about.
    pub(crate) fn failed_exit(&self) -> Option<&StateReason> {
        let failed = self.containers().find(|container| container.failure().is_some())?;
        failed.state.terminated.as_ref().or(failed.last_state.terminated.as_ref())
    }

    /// Returns the path of the last `lines` that a container has printed before its crash.
    pub(crate) fn crash_log_path(&self, lines: usize) -> Option<String> {
        let has_crashed = |status: &&ContainerStatus| {
            status.failure().is_some()
                && status
                    .state
                    .terminated
                    .as_ref()
                    .or(status.last_state.terminated.as_ref())
                    .is_some()
        };
        let name = crate::escape(&self.containers().find(has_crashed)?.name);
        Some(format!(
            "{}/log?container={name}&tailLines={lines}&limitBytes={}",
            self.path(),
            lines * 1024
        ))
    }

    /// Returns the name of the container of [`Self::failure`], if the pod has others too.
    pub(crate) fn failed_container(&self) -> Option<&str> {
        self.containers().nth(1)?;
        self.containers().find(|it| it.failure().is_some()).map(|it| it.name.as_str())
    }

    /// Returns whether Services send traffic to the pod.
    pub(crate) fn is_ready(&self) -> bool {
        let ready = condition(&self.status.conditions, "Ready");
        self.metadata.deletion_timestamp.is_none()
            && ready.is_some_and(|ready| ready.status == "True")
    }

    /// Returns the time since the pod has become ready or unready.
    pub(crate) fn readiness_age(&self) -> Duration {
        let change = condition(&self.status.conditions, "Ready");
        let change = change.and_then(|it| it.last_transition_time.as_deref());
        age(change.or(self.metadata.creation_timestamp.as_deref()))
    }

    /// Returns whether the pod has its volumes and its network.
    pub(crate) fn has_sandbox(&self) -> bool {
        let sandbox = condition(&self.status.conditions, "PodReadyToStartContainers");
        sandbox.map_or(!self.status.pod_ip.is_empty(), |it| it.status == "True")
    }

    pub(crate) fn has_finished(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Returns whether it has neither finished nor been deleted.
    pub(crate) fn is_live(&self) -> bool {
        !self.has_finished() && self.metadata.deletion_timestamp.is_none()
    }

    /// Returns whether one of its volumes is the claim called `name`.
    pub(crate) fn uses_claim(&self, name: &str) -> bool {
        self.spec.volumes.iter().any(|it| it.persistent_volume_claim.claim_name == name)
    }

    /// Returns the scheduler's explanation if it has found no node for the pod.
    pub(crate) fn scheduling_problem(&self) -> Option<&str> {
        let scheduled = condition(&self.status.conditions, "PodScheduled")?;
        (scheduled.reason == "Unschedulable").then_some(&scheduled.message)
    }

    /// Returns the first port of its node that the pod occupies.
    pub(crate) fn host_port(&self) -> Option<u16> {
        let ports = self.spec.containers.iter().flat_map(|it| &it.ports);
        ports.map(|it| it.host_port).find(|it| *it != 0)
    }

    /// Returns whether the pod belongs to its node: a static pod, that of a `DaemonSet`, or a test
    /// pod that an interrupted `doctor` has left.
    pub(crate) fn belongs_to_node(&self) -> bool {
        self.metadata.annotations.contains_key("kubernetes.io/config.mirror")
            || self.metadata.labels.contains_key(crate::network_test::LABEL)
            || self.metadata.controller().is_some_and(|owner| owner.kind == "DaemonSet")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BudgetSpec {
    pub(crate) selector: Option<Selector>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct BudgetStatus {
    pub(crate) disruptions_allowed: i64,
    pub(crate) current_healthy: i64,
    pub(crate) desired_healthy: i64,
    pub(crate) expected_pods: i64,
}

impl DisruptionBudget {
    pub(crate) fn covers(&self, pod: &Pod) -> bool {
        let selector = self.spec.selector.as_ref();
        self.metadata.namespace == pod.metadata.namespace
            && selector.is_some_and(|selector| selector.matches(&pod.metadata.labels))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeAffinity {
    #[serde(alias = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) required: NodeSelector,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeSelector {
    /// A node must match one of these.
    pub(crate) node_selector_terms: Vec<Selector>,
}

impl NodeSelector {
    pub(crate) fn admits(&self, node: &Node) -> bool {
        let terms = &self.node_selector_terms;
        terms.is_empty() || terms.iter().any(|term| term.matches_node(node))
    }
}

/// A label selector, or one term of a node selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Selector {
    #[serde(rename = "matchLabels")]
    labels: Labels,
    #[serde(rename = "matchExpressions")]
    expressions: Vec<Requirement>,
    #[serde(rename = "matchFields")]
    fields: Vec<Requirement>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Requirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Selector {
    /// Returns whether it selects an object with `labels`.
    pub fn matches(&self, labels: &Labels) -> bool {
        has_labels(labels, &self.labels)
            && self.expressions.iter().all(|required| required.accepts(labels.get(&required.key)))
    }

    /// The only field that a node selector may use is the node's name.
    pub(crate) fn matches_node(&self, node: &Node) -> bool {
        self.matches(&node.metadata.labels)
            && self.fields.iter().all(|required| required.accepts(Some(&node.metadata.name)))
    }
}

impl Requirement {
    fn accepts(&self, value: Option<&String>) -> bool {
        let is_listed = value.is_some_and(|value| self.values.contains(value));
        let number = |text: Option<&String>| text?.parse::<i64>().ok();
        let numbers = number(value).zip(number(self.values.first()));
        match self.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            "Gt" => numbers.is_some_and(|(value, bound)| value > bound),
            "Lt" => numbers.is_some_and(|(value, bound)| value < bound),
            _ => false,
        }
    }
}

/// Returns whether `labels` has all of `required`.
pub(crate) fn has_labels(labels: &Labels, required: &Labels) -> bool {
    required.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// Builds objects for tests.
#[cfg(test)]
pub(crate) mod samples {
    use serde_json::{Value as Json, json};

    use super::{DisruptionBudget, Node, Pod};

    pub(crate) fn parse<T: serde::de::DeserializeOwned>(object: Json) -> T {
        serde_json::from_value(object).unwrap()
    }

    pub(crate) fn node(name: &str) -> Node {
        parse(json!({
            "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
        }))
    }

    pub(crate) fn budget(name: &str, app: &str, allowed: i64) -> DisruptionBudget {
        parse(json!({
            "metadata": { "name": name, "namespace": "shop" },
            "spec": { "selector": { "matchExpressions": [{ "key": "app", "operator": "In", "values": [app] }] } },
            "status": { "disruptionsAllowed": allowed, "currentHealthy": 2, "desiredHealthy": 2 - allowed },
        }))
    }

    /// Returns a ready pod named `APP-…`, whose controller is of the kind `owner`.
    pub(crate) fn pod(name: &str, node: &str, owner: Option<&str>) -> Pod {
        let app = name.split('-').next().unwrap();
        let owner = owner.map(|kind| {
            json!({ "apiVersion": "apps/v1", "kind": kind, "name": app, "uid": app, "controller": true })
        });
        parse(json!({
            "metadata": {
                "name": name, "namespace": "shop", "uid": name, "labels": { "app": app },
                "ownerReferences": Vec::from_iter(owner),
            },
            "spec": { "nodeName": node },
            "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
        }))
    }
}
