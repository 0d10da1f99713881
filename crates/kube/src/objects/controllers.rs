//! The objects that keep pods running, and those that report on them.

use serde::Deserialize;

use super::{Condition, Object, Pod, PodSpec, Unread, condition};

/// A Deployment, `StatefulSet` or `DaemonSet`.
pub(crate) type Controller = Object<ControllerSpec, ControllerStatus>;
pub(crate) type Job = Object<JobSpec, JobStatus>;
pub(crate) type Lease = Object<LeaseSpec, Unread>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ControllerSpec {
    /// A `DaemonSet` has none.
    pub(crate) replicas: Option<usize>,
    pub(crate) template: Object<PodSpec, Unread>,
    pub(crate) paused: bool,
    pub(crate) min_ready_seconds: u64,
    pub(crate) update_strategy: UpdateStrategy,
    pub(crate) ordinals: Ordinals,
    pod_management_policy: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct UpdateStrategy {
    #[serde(rename = "type")]
    kind: String,
    pub(crate) rolling_update: RollingUpdate,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RollingUpdate {
    /// The number of a `StatefulSet`'s first pods that keep their revision.
    pub(crate) partition: usize,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ordinals {
    pub(crate) start: usize,
}

/// A `DaemonSet` has other names for the numbers of its pods.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ControllerStatus {
    observed_generation: u64,
    desired_number_scheduled: usize,
    #[serde(alias = "currentNumberScheduled")]
    replicas: usize,
    #[serde(alias = "updatedNumberScheduled")]
    pub(crate) updated_replicas: usize,
    #[serde(alias = "numberReady")]
    pub(crate) ready_replicas: usize,
    /// The newest revision of a `StatefulSet`.
    pub(crate) update_revision: String,
    conditions: Vec<Condition>,
}

impl Controller {
    /// Returns the number of pods that it wants.
    pub(crate) fn desired(&self) -> usize {
        match self.metadata.deletion_timestamp {
            Some(_) => 0,
            None => self.spec.replicas.unwrap_or(self.status.desired_number_scheduled),
        }
    }

    /// Returns the reason for which the API server rejects its pods.
    pub(crate) fn replica_failure(&self) -> Option<&str> {
        condition(&self.status.conditions, "ReplicaFailure").map(|it| it.message.as_str())
    }

    /// Returns whether its status describes its current specification.
    pub(crate) fn is_observed(&self) -> bool {
        self.status.observed_generation >= self.metadata.generation
    }

    /// Returns whether only the user replaces its pods.
    pub(crate) fn is_updated_manually(&self) -> bool {
        self.spec.update_strategy.kind == "OnDelete"
    }

    /// Returns whether it is a `StatefulSet` that has changed since it created `pod`.
    pub(crate) fn has_newer_revision_than(&self, pod: &Pod) -> bool {
        let revision = &self.status.update_revision;
        !revision.is_empty()
            && pod.metadata.labels.get("controller-revision-hash") != Some(revision)
    }

    /// Returns whether it creates a further pod only once the previous one is ready.
    pub(crate) fn starts_pods_in_order(&self) -> bool {
        self.spec.pod_management_policy == "OrderedReady" && self.desired() > 1
    }

    /// Returns the number of pods that it has yet to replace.
    pub(crate) fn outdated(&self) -> usize {
        let kept = self.spec.update_strategy.rolling_update.partition;
        let outdated = self.status.replicas.saturating_sub(self.status.updated_replicas + kept);
        if self.is_updated_manually() { 0 } else { outdated }
    }

    /// Returns whether all its pods are current and ready, or the user has paused the rollout.
    pub(crate) fn is_rolled_out(&self) -> bool {
        let is_ready = self.outdated() == 0 && self.status.ready_replicas >= self.desired();
        self.spec.paused || (self.is_observed() && is_ready)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct JobSpec {
    pub(crate) suspend: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct JobStatus {
    conditions: Vec<Condition>,
}

impl Job {
    /// Returns the condition `Complete` or `Failed`, if it holds.
    pub(crate) fn holds(&self, kind: &str) -> Option<&Condition> {
        condition(&self.status.conditions, kind).filter(|it| it.status == "True")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct LeaseSpec {
    pub(crate) lease_duration_seconds: u64,
    pub(crate) renew_time: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Event {
    pub(crate) involved_object: InvolvedObject,
    pub(crate) reason: String,
    pub(crate) message: String,
    /// It is `null` in the events of the newer API.
    pub(crate) last_timestamp: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct InvolvedObject {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}
