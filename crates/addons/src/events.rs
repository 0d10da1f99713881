//! Tells users, in `kubectl describe`, why an object is not served.

use std::collections::BTreeSet;

use k3sup_rs_kube::Client;
use k3sup_rs_kube::mirror::Key;
use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{Failures, MANAGER};

/// An Event about an object of the core group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Warning {
    pub(crate) kind: &'static str,
    pub(crate) object: Key,
    pub(crate) uid: String,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// The warnings that have their Event.
#[derive(Default)]
pub(crate) struct Warnings(BTreeSet<Warning>);

impl Warnings {
    /// Creates an Event for each of the `current` warnings that is new.
    pub(crate) async fn publish(
        &mut self,
        client: &Client,
        current: BTreeSet<Warning>,
        failures: &mut Failures,
    ) {
        for warning in current.difference(&self.0) {
            // A namespace that is being deleted takes no Event, so there is no second attempt.
            failures.note("create an Event", create(client, warning).await);
        }
        self.0 = current;
    }
}

async fn create(client: &Client, warning: &Warning) -> Result<(), ApiError> {
    let Warning { kind, object: Key { namespace, name }, uid, reason, message } = warning;
    let (now, home) = (now(), if namespace.is_empty() { "default" } else { namespace });
    let event = json!({
        "metadata": { "generateName": format!("{uid}-") },
        "involvedObject": { "apiVersion": "v1", "kind": kind, "namespace": namespace, "name": name, "uid": uid },
        "type": "Warning",
        "reason": reason,
        "message": message,
        "source": { "component": MANAGER },
        "count": 1,
        "firstTimestamp": now,
        "lastTimestamp": now,
    });
    let path = format!("/api/v1/namespaces/{home}/events");
    client.write(ApiVerb::Create, &path, &event).await.map(drop)
}

/// Returns the time in Kubernetes' format.
pub(crate) fn now() -> String {
    OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default()
}
