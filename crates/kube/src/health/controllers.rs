//! Checks that the leaders of the controller manager and the scheduler renew their Leases, and may do their work.

use std::time::Duration;

use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::json;

use crate::Client;
use crate::client::unless_denied;
use crate::objects::{Lease, age};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// The time that another server gets to take over an expired Lease.
const TAKEOVER_TIME: Duration = Duration::from_secs(45);

/// A component that has just started watches even an old Lease for 15 seconds before it takes it.
const RENEWAL_TIME_S: u32 = 20;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

/// The users that it takes to replace a pod, each with a resource that it must list. Their
/// `ClusterRoleBindings` do not include the right to renew a Lease, which another role gives them.
const USERS: [(&str, &str, &str); 5] = [
    ("system:kube-controller-manager", "", "pods"),
    ("system:kube-scheduler", "", "pods"),
    ("system:serviceaccount:kube-system:deployment-controller", "apps", "deployments"),
    ("system:serviceaccount:kube-system:replicaset-controller", "apps", "replicasets"),
    ("system:serviceaccount:kube-system:endpointslice-controller", "", "services"),
];

/// Returns the components to which the API server denies their work. A review stores nothing.
pub(super) async fn denied(client: &Client) -> Result<Vec<String>, ApiError> {
    let reviews = USERS.map(|(user, group, resource)| async move {
        let attributes = json!({ "verb": "list", "group": group, "resource": resource });
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": { "user": user, "resourceAttributes": attributes },
        });
        let answer = unless_denied(client.write(ApiVerb::Create, REVIEWS, &review).await)?
            .unwrap_or_default();
        let is_denied = answer.pointer("/status/allowed").is_some_and(|it| it == false);
        Ok::<_, ApiError>(user.rsplit(':').next().filter(|_| is_denied).map(str::to_owned))
    });
    Ok(futures::future::try_join_all(reviews).await?.into_iter().flatten().collect())
}

/// Returns the components that have no active leader.
pub(super) async fn idle(client: &Client) -> Result<Vec<String>, ApiError> {
    let checks = ["kube-controller-manager", "kube-scheduler"].map(|name| check(client, name));
    Ok(futures::future::try_join_all(checks).await?.into_iter().flatten().collect())
}

async fn check(client: &Client, name: &str) -> Result<Option<String>, ApiError> {
    let path = format!("{LEASES}/{name}");
    let Some(lease) = client.find::<Lease>(&path).await? else { return Ok(None) };
    let duration = Duration::from_secs(lease.spec.lease_duration_seconds);
    if age(lease.spec.renew_time.as_deref()) < duration.saturating_add(TAKEOVER_TIME) {
        return Ok(None);
    }
    // The leader's clock may just be behind this host's.
    for _ in 0..RENEWAL_TIME_S / 2 {
        tokio::time::sleep(Duration::from_secs(2)).await;
        if client
            .find::<Lease>(&path)
            .await?
            .is_none_or(|it| it.metadata.resource_version != lease.metadata.resource_version)
        {
            return Ok(None);
        }
    }
    Ok(Some(name.to_owned()))
}
