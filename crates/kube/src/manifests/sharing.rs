//! Finds a Service that would send a part of its requests to one more workload.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::references::WORKLOADS;
use super::successors::{POD_LABELS, selects};
use super::text;

/// Returns the warning for a workload whose new labels match the Service of another workload. That may be a canary,
/// or a worker whose manifest was copied together with its labels.
pub(super) async fn joined_service(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    if !edit.changes(POD_LABELS) {
        return Ok(None);
    }
    let namespace = edit.desired.name.effective_namespace();
    let live = changes.objects.collection("v1", "Service", namespace).await?;
    let joined =
        live.iter().filter(|it| text(it, "/spec/clusterIP") != "None" && !selects(it, edit.live));
    let next = joined.map(|service| {
        changes.manifest("Service", namespace, text(service, "/metadata/name")).unwrap_or(service)
    });
    let services: Vec<&Json> = next.filter(|service| selects(service, edit.next)).collect();
    if services.is_empty() {
        return Ok(None);
    }
    let own_name = format!("{} {}", edit.desired.name.kind, edit.desired.name.name);
    let workloads = changes.staying(WORKLOADS, namespace).await?;
    Ok(services.iter().find_map(|service| {
        let other = workloads.iter().find(|it| it.name != own_name && selects(service, &it.object))?;
        Some(Consequence {
            effect: format!(
                "its pods match the selector of the Service {}, and will get a share of the requests for {}",
                text(service, "/metadata/name"),
                other.name
            ),
            remedy: Remedy::manual("give them other labels").when("they do not serve these"),
        })
    }))
}
