//! Finds a workload whose next pod a `ResourceQuota` would reject, or a `LimitRange` would keep from
//! starting. Its running pods outlive that.

use k3sup_rs_cluster::protocol::ApiError;
use k3sup_rs_core::__private::Remedy;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::items;
use super::references::{WORKLOADS, pod_spec};
use crate::discovery::collection_path;
use crate::health::list;
use crate::{Client, quantity};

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

/// No container starts with less memory. Such a limit lacks its unit, or has `m` for `M`.
const MEMORY_BYTES_MIN: f64 = 256.0 * 1024.0;

/// Returns the effect of the `LimitRange` of `edit` if its default memory limit is too low, and whether
/// a workload would get that limit.
pub(super) async fn unusable_default(
    client: &Client,
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<(Consequence, bool)>, ApiError> {
    let Some(limit) = too_low_default(edit.next) else { return Ok(None) };
    let workloads =
        changes.staying(client, WORKLOADS, edit.desired.name.effective_namespace()).await?;
    let is_affected =
        |pod| containers(pod).any(|it| it.pointer("/resources/limits/memory").is_none());
    let affected = workloads.iter().find(|it| pod_spec(&it.object).is_some_and(is_affected));
    let victim = affected.map_or("a pod without its own limit".to_owned(), |it| {
        format!("the next pod of {}", it.name)
    });
    let consequence = Consequence {
        effect: format!(
            "its default memory limit `{limit}` is in bytes, with which {victim} would not start"
        ),
        remedy: Remedy::manual("use a unit such as `Mi`"),
    };
    Ok(Some((consequence, affected.is_some())))
}

/// The API server has filled in the default from `max`. A limit of zero means that there is none.
fn too_low_default(range: &Json) -> Option<&str> {
    let defaults =
        items(range, "/spec/limits").iter().filter_map(|it| it.pointer("/default/memory"));
    let is_too_low =
        |thousandths: f64| thousandths > 0.0 && thousandths / 1000.0 < MEMORY_BYTES_MIN;
    defaults.filter(|it| quantity::parse(it).is_some_and(is_too_low)).find_map(Json::as_str)
}

fn containers(pod: &Json) -> impl Iterator<Item = &Json> {
    items(pod, "/containers").iter().chain(items(pod, "/initContainers"))
}

/// Returns the warning for the quota of `edit`, unless a `LimitRange` may supply the missing values.
pub(super) async fn rejected_workload(
    client: &Client,
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let namespace = edit.desired.name.effective_namespace();
    let mut names = changes.desired.iter().map(|it| &it.name);
    if names.any(|it| it.kind == "LimitRange" && it.effective_namespace() == namespace)
        || !list::<Json>(client, &collection_path("v1", "LimitRange", namespace)).await?.is_empty()
    {
        return Ok(None);
    }
    let workloads = changes.staying(client, WORKLOADS, namespace).await?;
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
    fn a_default_memory_limit_needs_a_unit() {
        for (limit, is_too_low) in
            [("64", true), ("512m", true), ("64Mi", false), ("67108864", false), ("0", false)]
        {
            let range = json!({ "spec": { "limits": [{ "default": { "memory": limit } }] } });
            assert_eq!(too_low_default(&range).is_some(), is_too_low, "{limit}");
        }
    }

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
