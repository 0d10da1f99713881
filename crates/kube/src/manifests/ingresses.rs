//! Finds an Ingress whose requests would not be served. No rollout shows that.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::references::{INGRESSES, backends};
use super::{Desired, charts, items, text};

/// Describes an Ingress that would lead to a port which `edit` removes from its Service.
pub(super) async fn lost_port(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let name = &edit.desired.name;
    let has_port = |service: &Json, backend: &Json| {
        let is_named = |port: &Json, own: &str, field: &str| {
            port.get(own).is_some_and(|it| backend.pointer(field) == Some(it))
        };
        items(service, "/spec/ports")
            .iter()
            .any(|it| is_named(it, "name", "/port/name") || is_named(it, "port", "/port/number"))
    };
    let is_lost = |backend: &Json| {
        text(backend, "/name") == name.name
            && has_port(edit.live, backend)
            && !has_port(edit.next, backend)
    };
    let ingresses = changes.staying(INGRESSES, name.effective_namespace()).await?;
    Ok(ingresses.iter().find(|it| backends(&it.object).any(is_lost)).map(|ingress| Consequence {
        effect: format!("it would lose the port to which the {} leads", ingress.name),
        remedy: Remedy::manual("change that in the same run, or keep the port"),
    }))
}

/// Describes an Ingress that names a class which does not exist, although others do. A cluster without any may still be
/// installing its controller.
pub(super) async fn missing_class(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let class = text(edit.next, "/spec/ingressClassName");
    let may_add_it = |it: &Desired<'_>| {
        charts::is_chart(&it.object) || (it.name.kind == "IngressClass" && it.name.name == class)
    };
    if class.is_empty() || changes.installs_charts || changes.desired.iter().any(may_add_it) {
        return Ok(None);
    }
    let classes = changes.objects.collection("networking.k8s.io/v1", "IngressClass", "").await?;
    let names: Vec<&str> = classes.iter().map(|it| text(it, "/metadata/name")).collect();
    Ok((!names.is_empty() && !names.contains(&class)).then(|| Consequence {
        effect: format!("the cluster has no IngressClass {class}, so no controller serves it"),
        remedy: Remedy::manual(format!("set `ingressClassName` to {}", names.join(" or "))),
    }))
}
