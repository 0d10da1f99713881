//! Finds a workload whose next pod a `ResourceQuota` would reject. Its running pods outlive that.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::references::{WORKLOADS, containers, pod_spec};

/// The entries of a quota that every container must set, each with its field there (Kubernetes' documentation,
/// "Resource Quotas").
const REQUIRED: [(&str, &str); 6] = [
    ("cpu", "requests.cpu"),
    ("memory", "requests.memory"),
    ("requests.cpu", "requests.cpu"),
    ("requests.memory", "requests.memory"),
    ("limits.cpu", "limits.cpu"),
    ("limits.memory", "limits.memory"),
];

/// Returns the warning for the quota of `edit`, unless a `LimitRange` may supply the missing values.
pub(super) async fn rejected_workload(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let namespace = edit.desired.name.effective_namespace();
    let mut names = changes.desired.iter().map(|it| &it.name);
    if names.any(|it| it.kind == "LimitRange" && it.effective_namespace() == namespace)
        || !changes.objects.collection("v1", "LimitRange", namespace).await?.is_empty()
    {
        return Ok(None);
    }
    let workloads = changes.staying(WORKLOADS, namespace).await?;
    Ok(workloads.iter().find_map(|workload| {
        let field = missing_field(edit.next, pod_spec(&workload.object)?)?;
        Some(Consequence {
            effect: format!(
                "it rejects every new pod of {}, which has a container without `resources.{field}`",
                workload.name
            ),
            remedy: Remedy::manual("set that, or add a LimitRange with a default"),
        })
    }))
}

/// Returns a field that `quota` requires and a container of `pod` lacks. A quota with scopes may not apply to it.
fn missing_field(quota: &Json, pod: &Json) -> Option<&'static str> {
    let is_scoped =
        ["/spec/scopes", "/spec/scopeSelector"].iter().any(|it| quota.pointer(it).is_some());
    let hard =
        quota.pointer("/spec/hard").filter(|_| !is_scoped && pod.get("resources").is_none())?;
    // A limit is also the default of its request.
    let has = |container: &Json, field: &str| {
        [field.to_owned(), field.replace("requests", "limits")]
            .iter()
            .any(|it| container.pointer(&format!("/resources/{}", it.replace('.', "/"))).is_some())
    };
    let required = REQUIRED.into_iter().filter(|(entry, _)| hard.get(entry).is_some());
    required.map(|(_, field)| field).find(|field| !containers(pod).all(|it| has(it, field)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_quota_requires_the_values_that_it_adds_up() {
        let (request, limit) =
            (json!({ "requests": { "cpu": 1 } }), json!({ "limits": { "cpu": 1 } }));
        for (entry, resources, expected) in [
            ("pods", &json!({}), None),
            ("cpu", &json!({}), Some("requests.cpu")),
            ("cpu", &request, None),
            ("requests.cpu", &limit, None),
            ("limits.cpu", &request, Some("limits.cpu")),
        ] {
            let quota = json!({ "spec": { "hard": { entry: "4" } } });
            let pod = json!({ "containers": [{ "resources": resources }] });
            assert_eq!(missing_field(&quota, &pod), expected, "{entry}: {resources}");
        }
    }
}
