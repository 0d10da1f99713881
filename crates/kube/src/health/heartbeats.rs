//! Finds the kubelets that no longer reach the API, before Kubernetes marks their Nodes as not Ready.
//! From then on, Services send no traffic to their pods.

use std::time::Duration;

use k3sup_rs_cluster::protocol::ApiError;
use serde::Deserialize;

use crate::Client;
use crate::objects::{LeaseSpec, age};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeLease {
    metadata: LeaseMetadata,
    spec: LeaseSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LeaseMetadata {
    name: String,
    managed_fields: Vec<LastWrite>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LastWrite {
    /// The API server's time. `renewTime` is the kubelet's, whose clock may be wrong.
    time: Option<String>,
}

impl NodeLease {
    /// A kubelet renews its Lease four times within the duration, so this takes two missed renewals.
    fn is_overdue(&self) -> bool {
        let silence = self.metadata.managed_fields.iter().map(|it| age(it.time.as_deref())).min();
        silence.is_some_and(|it| it > Duration::from_secs(self.spec.lease_duration_seconds) / 2)
    }
}

/// Returns the Nodes whose kubelets have stopped renewing their Leases.
pub(crate) async fn silent_nodes(client: &Client) -> Result<Vec<String>, ApiError> {
    let leases = super::list::<NodeLease>(client, LEASES).await?;
    Ok(leases.into_iter().filter(NodeLease::is_overdue).map(|it| it.metadata.name).collect())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn a_lease_is_overdue_after_half_of_its_duration_by_the_api_servers_clock() {
        let ago = |seconds| {
            let time = SystemTime::now() - Duration::from_secs(seconds);
            humantime::format_rfc3339_seconds(time).to_string()
        };
        for (written, duration, expected) in [(0, 40, false), (30, 40, true), (30, 400, false)] {
            let lease: NodeLease = parse(json!({
                "metadata": { "managedFields": [{ "time": ago(9999) }, { "time": ago(written) }] },
                "spec": { "leaseDurationSeconds": duration, "renewTime": ago(9999) },
            }));
            assert_eq!(lease.is_overdue(), expected, "{written} of {duration}");
        }
    }
}
