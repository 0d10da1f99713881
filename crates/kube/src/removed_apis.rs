//! Finds the APIs that clients, objects and charts still use and that a newer Kubernetes no longer serves.

use std::collections::BTreeSet;

use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use crate::discovery::{Discovery, ObjectName, version_path};
use crate::json::{items, text};
use crate::manifests::{Record, parse_as_kubectl};
use crate::{Client, escape};

/// The minor version that removes a beta API, that API, its successor and its kinds. They are from the files
/// `zz_generated.prerelease-lifecycle.go` of `k8s.io/api`, and from the deprecation guide.
const REMOVALS: &[(u64, &str, &str, &[&str])] = &[
    (25, "batch/v1beta1", "v1", &["CronJob"]),
    (25, "discovery.k8s.io/v1beta1", "v1", &["EndpointSlice"]),
    (25, "node.k8s.io/v1beta1", "v1", &["RuntimeClass"]),
    (25, "policy/v1beta1", "v1", &["PodDisruptionBudget", "PodSecurityPolicy"]),
    (25, "autoscaling/v2beta1", "v2", &["HorizontalPodAutoscaler"]),
    (26, "autoscaling/v2beta2", "v2", &["HorizontalPodAutoscaler"]),
    (26, "flowcontrol.apiserver.k8s.io/v1beta1", "v1beta2", FLOW_CONTROL),
    (27, "storage.k8s.io/v1beta1", "v1", &["CSIStorageCapacity"]),
    (29, "flowcontrol.apiserver.k8s.io/v1beta2", "v1beta3", FLOW_CONTROL),
    (32, "flowcontrol.apiserver.k8s.io/v1beta3", "v1", FLOW_CONTROL),
    (
        34,
        "admissionregistration.k8s.io/v1beta1",
        "v1",
        &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
    ),
    (37, "networking.k8s.io/v1beta1", "v1", &["IPAddress", "ServiceCIDR"]),
    (37, "storage.k8s.io/v1beta1", "v1", &["VolumeAttributesClass"]),
    (38, "resource.k8s.io/v1beta1", "v1", DEVICES),
    (39, "resource.k8s.io/v1beta2", "v1", DEVICES),
    (
        40,
        "admissionregistration.k8s.io/v1beta1",
        "v1",
        &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
    ),
];
const FLOW_CONTROL: &[&str] = &["FlowSchema", "PriorityLevelConfiguration"];
const DEVICES: &[&str] =
    &["DeviceClass", "ResourceClaim", "ResourceClaimTemplate", "ResourceSlice"];

/// The gauge that an API server sets for each deprecated API that was requested since it started.
const METRIC: &str = "apiserver_requested_deprecated_apis{";

/// Describes the APIs that were requested from this API server, and that Kubernetes 1.`minor` lacks.
pub async fn in_use(client: &Client, minor: u64) -> Result<BTreeSet<String>, ApiError> {
    Ok(removed(&client.text("/metrics").await?, minor))
}

/// Describes the objects and Helm releases that were applied in an API that Kubernetes 1.`minor` lacks. The
/// metrics miss them if an API server has restarted since.
pub async fn applied(client: &Client, minor: u64) -> Result<BTreeSet<String>, ApiError> {
    let (mut discovery, mut found, mut releases) = (Discovery::new(client), BTreeSet::new(), None);
    for (removal, version, successor, kinds) in REMOVALS.iter().filter(|it| it.0 <= minor) {
        let mut served = discovery.resources(version).await?.to_vec();
        served.retain(|resource| kinds.contains(&resource.kind.as_str()));
        for resource in served {
            let describe = |user: String| format!("{user} in {version}, removed in 1.{removal}");
            // A request in the old version would count as a client's use of it.
            let successor =
                format!("{}/{successor}", version.split('/').next().unwrap_or_default());
            let path = format!("{}/{}", version_path(&successor), escape(&resource.name));
            let objects: Vec<Json> = client.list_if_served(&path).await?;
            for object in objects.iter().filter(|object| is_applied_in(object, version)) {
                let name = ObjectName { kind: resource.kind.clone(), ..ObjectName::of(object) };
                found.insert(describe(name.to_string()));
            }
            let releases = match &mut releases {
                Some(releases) => releases,
                empty => empty.insert(release_objects(client).await?),
            };
            let uses = releases
                .iter()
                .filter(|(_, it)| it.api_version == *version && it.kind == resource.kind);
            found.extend(
                uses.map(|(release, it)| describe(format!("{it} of the Helm release {release}"))),
            );
        }
    }
    Ok(found)
}

/// Other entries of `managedFields` keep their version after the manifest has moved on.
fn is_applied_in(object: &Json, version: &str) -> bool {
    let copy =
        text(object, "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration");
    let is_apply = |entry: &Json| {
        text(entry, "/operation") == "Apply" && text(entry, "/apiVersion") == version
    };
    items(object, "/metadata/managedFields").iter().any(is_apply)
        || serde_json::from_str(copy).is_ok_and(|copy| text(&copy, "/apiVersion") == version)
}

/// Returns the objects of the deployed releases, each with the name of its release.
async fn release_objects(client: &Client) -> Result<Vec<(String, ObjectName)>, ApiError> {
    let path = format!("/api/v1/secrets?labelSelector={}", escape("owner=helm,status=deployed"));
    let mut objects = Vec::new();
    for secret in client.list::<Json>(&path).await? {
        let name = format!(
            "{}/{}",
            text(&secret, "/metadata/namespace"),
            text(&secret, "/metadata/labels/name")
        );
        let record = Record::decode(&secret)?;
        // Only the names matter, so one document that cannot be parsed hides no other.
        let documents = record.manifest.split("\n---");
        let manifests =
            documents.filter_map(|it| parse_as_kubectl(&name, it, true).ok()).flat_map(|it| it.0);
        let parsed = manifests.filter_map(|it| serde_json::from_str(&it.object.0).ok());
        objects.extend(parsed.map(|object| (name.clone(), ObjectName::of(&object))));
    }
    Ok(objects)
}

fn removed(metrics: &str, minor: u64) -> BTreeSet<String> {
    let describe = |line: &str| {
        let (labels, _) = line.strip_prefix(METRIC)?.split_once('}')?;
        let label = |name: &str| {
            labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_circumfix("=\"", '"'))
        };
        let release = label("removed_release")?;
        release.strip_prefix("1.")?.parse::<u64>().ok().filter(|removal| *removal <= minor)?;
        let version = format!("{}/{}", label("group")?, label("version")?);
        Some(format!(
            "{} in {}, removed in {release}",
            label("resource")?,
            version.trim_start_matches('/')
        ))
    };
    metrics.lines().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_apis_that_the_target_lacks_count() {
        let metrics = r#"# TYPE apiserver_requested_deprecated_apis gauge
apiserver_requested_deprecated_apis{group="",removed_release="",resource="endpoints",subresource="",version="v1"} 1
apiserver_requested_deprecated_apis{group="extensions",removed_release="1.22",resource="ingresses",subresource="",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="extensions",removed_release="1.22",resource="ingresses",subresource="status",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="policy",removed_release="1.25",resource="podsecuritypolicies",subresource="",version="v1beta1"} 1
"#;
        assert!(removed(metrics, 21).is_empty());
        assert_eq!(
            Vec::from_iter(removed(metrics, 22)),
            ["ingresses in extensions/v1beta1, removed in 1.22"]
        );
    }
}
