//! Asks the API server whether it would admit the pods that replace evicted ones.
//!
//! Running pods outlive a dead webhook, a stricter Pod Security level, or a deleted service account or key.

use futures::future::try_join_all;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;
use serde_json::{Value as Json, json};

use super::planning::Surroundings;
use super::recovery::Workload;
use super::references;
use crate::client::is_outage;
use crate::json::{items, text};
use crate::workloads::replacements::admit;
use crate::{Client, quantity};

/// How an error of the dry run bears on the controller's own request after the eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    Passes,
    /// A policy has denied the pod, but may treat the controller differently from this client.
    Doubtful,
    /// A webhook does not respond, but may come back.
    Unanswered,
    Fails,
}

/// What the API server says about the next pod of a workload.
pub(super) struct Admission {
    pub(super) workload: Workload,
    pub(super) rejection: Option<ApiError>,
    /// The first object or key that the pod needs, and that does not exist.
    pub(super) missing: Option<String>,
}

impl Admission {
    /// Tries the next pod of each of the workloads whose template shows it. This changes nothing.
    pub(super) async fn read_all(
        client: &Client,
        around: &Surroundings,
    ) -> Result<Vec<Self>, ApiError> {
        let reads = around.workloads().into_iter().filter_map(|workload| {
            let pod = new_pod(around.controllers.get(&workload.uid)?)?;
            Some(Self::read(client, workload, pod))
        });
        try_join_all(reads.collect::<Vec<_>>()).await
    }

    async fn read(client: &Client, workload: Workload, pod: Json) -> Result<Self, ApiError> {
        let namespace = &workload.name.namespace;
        let rejection = match admit(client, namespace, &pod).await {
            Err(error) if is_outage(&error) => return Err(error),
            result => result.err(),
        };
        let missing =
            references::missing(client, namespace, pod.get("spec").unwrap_or(&Json::Null)).await?;
        Ok(Self { workload, rejection, missing })
    }

    /// Describes why the workload could not create the pod. The denial of a policy counts only if `is_strict`.
    pub(super) fn problem(&self, is_strict: bool) -> Option<Problem> {
        let name = &self.workload.name;
        let problem = |reason: &str, step: String| {
            Problem::new(format!("{name} could not replace an evicted pod: {reason}"), step)
                .about(name.clone())
        };
        let correction = format!("correct {name}, or the policy or quota that rejects its pods");
        Some(match self.rejection.as_ref().map(|error| (outlook(error), &error.message)) {
            Some((Outlook::Unanswered, message)) => {
                problem(message, "repair or delete that webhook".to_owned()).transient()
            }
            Some((Outlook::Fails, message)) => problem(message, correction),
            Some((Outlook::Doubtful, message)) if is_strict => problem(message, correction)
                .or_force(format!("evict {name} if the policy exempts controllers")),
            _ => problem(
                self.missing.as_ref()?,
                format!("create the object or key that {name} lacks"),
            ),
        })
    }
}

/// Returns the pod that `controller` would create, unless it wants none.
pub(crate) fn new_pod(controller: &Json) -> Option<Json> {
    if controller.pointer("/spec/replicas") == Some(&json!(0)) {
        return None;
    }
    let template = controller.pointer("/spec/template")?;
    let claims = items(controller, "/spec/volumeClaimTemplates").iter().map(|claim| {
        let name = text(claim, "/metadata/name");
        json!({ "name": name, "persistentVolumeClaim": { "claimName": name } })
    });
    let volumes = items(template, "/spec/volumes").iter().cloned().chain(claims).collect();
    let mut spec = template.get("spec")?.as_object()?.clone();
    spec.insert("volumes".to_owned(), volumes);
    let name = text(controller, "/metadata/name");
    let owner = json!({
        "apiVersion": "apps/v1",
        "kind": text(controller, "/kind"),
        "name": name,
        "uid": text(controller, "/metadata/uid"),
        "controller": true,
    });
    let metadata = json!({
        "generateName": format!("{name}-"),
        "labels": template.pointer("/metadata/labels"),
        "annotations": template.pointer("/metadata/annotations"),
        "ownerReferences": [owner],
    });
    Some(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
}

/// Returns whether the `error` of a dry run may also keep a controller from replacing the pod.
pub(super) fn is_rejection(error: &ApiError) -> bool {
    outlook(error) != Outlook::Passes
}

/// The API server has no reason codes for these causes.
fn outlook(error: &ApiError) -> Outlook {
    let has = |part: &str| error.message.contains(part);
    if has("failed calling webhook") {
        Outlook::Unanswered
    } else if has("denied the request") || has("denied request") {
        Outlook::Doubtful
    } else if has("exceeded quota") {
        if is_over_quota(&error.message) { Outlook::Fails } else { Outlook::Passes }
    } else if error.is("Forbidden") && !has("cannot create") {
        Outlook::Fails
    } else {
        Outlook::Passes
    }
}

/// Returns whether the running pods alone exceed the quota, so that the evicted one frees too little. The
/// message ends with `used: A=1,B=2, limited: A=1,B=1` (Kubernetes `pkg/admission/plugin/resourcequota`).
fn is_over_quota(message: &str) -> bool {
    let amounts = |list: &str| -> Vec<Option<f64>> {
        list.split(',').map(|it| quantity::parse(&it.split_once('=')?.1.into())).collect()
    };
    let lists = message.split_once(", used: ").and_then(|(_, it)| it.split_once(", limited: "));
    lists.is_some_and(|(used, limits)| {
        amounts(used)
            .into_iter()
            .zip(amounts(limits))
            .any(|(used, limit)| limit.is_some() && used > limit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_of_a_stateful_set_has_its_claims() {
        let set = |replicas| {
            let template = json!({ "spec": { "volumes": [{ "name": "own" }] } });
            let claims = json!([{ "metadata": { "name": "data" } }]);
            json!({ "spec": { "replicas": replicas, "template": template, "volumeClaimTemplates": claims } })
        };
        let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
        assert_eq!(new_pod(&set(1)).unwrap()["spec"]["volumes"], json!([{ "name": "own" }, claim]));
        assert_eq!(new_pod(&set(0)), None);
    }

    #[test]
    fn only_an_error_that_outlasts_the_eviction_counts() {
        use Outlook::{Doubtful, Fails, Passes, Unanswered};
        for (reason, message, expected) in [
            ("InternalError", r#"failed calling webhook "a": no endpoints available"#, Unanswered),
            ("Forbidden", r#"violates PodSecurity "restricted:latest""#, Fails),
            ("Forbidden", r#"serviceaccount "web" not found"#, Fails),
            (
                "Forbidden",
                "exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2",
                Passes,
            ),
            (
                "Forbidden",
                "exceeded quota: q, requested: pods=1, used: pods=3, limited: pods=2",
                Fails,
            ),
            (
                "Forbidden",
                "exceeded quota: q, used: cpu=1,memory=1100Mi, limited: cpu=1,memory=1Gi",
                Fails,
            ),
            ("Forbidden", r#"admission webhook "a" denied the request: no"#, Doubtful),
            (
                "Invalid",
                "ValidatingAdmissionPolicy 'a' with binding 'b' denied request: no",
                Doubtful,
            ),
            ("NotFound", "namespaces \"shop\" not found", Passes),
        ] {
            let error = ApiError { reason: Some(reason.to_owned()), message: message.to_owned() };
            assert_eq!(outlook(&error), expected, "{message}");
        }
    }
}
