//! The objects that keep pods running, and those that report on them.

use serde::Deserialize;

use super::{Condition, Object, PodSpec, Unread, condition};

/// A Deployment, `StatefulSet` or `DaemonSet`.
pub(crate) type Controller = Object<ControllerSpec, ControllerStatus>;
pub(crate) type Lease = Object<LeaseSpec, Unread>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ControllerSpec {
    /// A `DaemonSet` has none.
    pub(crate) replicas: Option<usize>,
    pub(crate) template: Object<PodSpec, Unread>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ControllerStatus {
    desired_number_scheduled: usize,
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
    pub(crate) uid: String,
}
