//! Checks that the replacement of a workload's only pod would get its images.
//!
//! A running pod outlives a registry that is down, a revoked pull secret and a deleted tag, and its image
//! may have been imported on its node alone. The probe is a pod with the same images and credentials, on a
//! node that would have to pull them. Its command does not exist, so nothing of the application runs.

use std::time::{Duration, Instant};

use k3sup_rs_protocol::ApiError;
use serde_json::{Value as Json, json};

use super::recovery::Workload;
use crate::client::{retry, unless_denied};
use crate::discovery::pods_path;
use crate::json::items;
use crate::objects::{Node, Pod, PodSpec, StateReason};
use crate::workloads::replacements::admit;
use crate::{Client, pod_probe};

/// The time after which a pull that has not failed counts as working.
const PULL_TIME: Duration = Duration::from_secs(45);

/// The time for which a kubelet must keep failing. It tries again after ten seconds.
const FAILURE_TIME: Duration = Duration::from_secs(15);

const PULL_FAILURES: [&str; 3] = ["ErrImageNeverPull", "ErrImagePull", "ImagePullBackOff"];

/// The fields of a pod that decide whether it is admitted, and which registries it can use.
const POD_FIELDS: [&str; 3] = ["imagePullSecrets", "securityContext", "serviceAccountName"];
const CONTAINER_FIELDS: [&str; 5] =
    ["name", "image", "imagePullPolicy", "resources", "securityContext"];

/// Returns the first of `places` on which a `pod` needs more than the images that are there.
fn pulling_node<'a>(pod: &PodSpec, places: &[&'a Node]) -> Option<&'a Node> {
    places.iter().copied().find(|node| {
        let mut containers = pod.init_containers.iter().chain(&pod.containers);
        containers.any(|it| it.image_pull_policy == "Always" || !node.has_image(&it.image))
    })
}

/// Returns one of `places` that does not get the images in the `controller` of `workload`, and the reason.
/// A probe that is not admitted shows no problem.
pub(super) async fn problem<'a>(
    client: &Client,
    workload: &Workload,
    controller: &Json,
    places: &[&'a Node],
) -> Result<Option<(&'a str, String)>, ApiError> {
    let Some((template, first)) = controller.pointer("/spec/template").zip(places.first()) else {
        return Ok(None);
    };
    let (namespace, name) = (&workload.name.namespace, format!("k3sup-rs-probe-{}", workload.uid));
    // Admission may change the images or their pull policy, as `AlwaysPullImages` does.
    let dry_run = || async {
        unless_denied(client.delete(&format!("{}/{name}", pods_path(namespace))).await)?;
        unless_denied(
            admit(client, namespace, &manifest(&name, &first.metadata.name, template)).await,
        )
    };
    let admitted = retry(dry_run).await?.and_then(|pod| serde_json::from_value::<Pod>(pod).ok());
    let Some(node) = admitted.and_then(|pod| pulling_node(&pod.spec, places)) else {
        return Ok(None);
    };
    let node = node.metadata.name.as_str();
    Ok(pull_failure(client, namespace, &workload.uid, node, template)
        .await?
        .map(|reason| (node, reason)))
}

/// Returns the reason for which `node` does not get the images of `template`, which may also be a pod. The
/// probe is named after `uid`.
pub(crate) async fn pull_failure(
    client: &Client,
    namespace: &str,
    uid: &str,
    node: &str,
    template: &Json,
) -> Result<Option<String>, ApiError> {
    let (started_at, mut first_failure) = (Instant::now(), None);
    let judge = |probe: &Pod| {
        let states = || probe.containers().map(|it| it.state.stopped());
        let failure = states().flatten().find(|it| PULL_FAILURES.contains(&it.reason.as_str()));
        if let Some(StateReason { reason, message, .. }) = failure {
            let (since, first) =
                first_failure.get_or_insert((Instant::now(), format!("{reason}: {message}")));
            return (since.elapsed() >= FAILURE_TIME).then(|| Some(first.clone()));
        }
        let is_pulling = states().next().is_none()
            || states().flatten().any(|it| it.reason == "ContainerCreating");
        (!is_pulling || probe.has_finished() || started_at.elapsed() >= PULL_TIME).then_some(None)
    };
    let probe = manifest(&format!("k3sup-rs-probe-{uid}"), node, template);
    Ok(pod_probe::observe(client, namespace, &probe, judge).await?.flatten())
}

fn manifest(name: &str, node: &str, template: &Json) -> Json {
    let copy = |source: &Json, fields: &[&str]| {
        let field = |name: &&str| Some(((*name).to_owned(), source.get(*name)?.clone()));
        fields.iter().filter_map(field).collect::<serde_json::Map<_, _>>()
    };
    let all = ["/spec/initContainers", "/spec/containers"].map(|it| items(template, it));
    let containers = all.into_iter().flatten().map(|container| {
        let mut container = copy(container, &CONTAINER_FIELDS);
        container.insert("command".to_owned(), json!(["/k3sup-rs-no-such-program"]));
        Json::Object(container)
    });
    let mut probe = pod_probe::manifest(name, node, PULL_TIME);
    if let Some(spec) = probe.get_mut("spec").and_then(Json::as_object_mut) {
        spec.extend(template.get("spec").map_or_default(|it| copy(it, &POD_FIELDS)));
        spec.insert("containers".to_owned(), containers.collect());
    }
    probe
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::samples::{node, parse};

    #[test]
    fn only_a_node_that_would_pull_is_probed() {
        let mut web: PodSpec = parse(json!({ "containers": [{ "image": "web:1" }] }));
        let (mut cached, empty) = (node("b"), node("c"));
        cached.status = parse(json!({ "images": [{ "names": ["docker.io/library/web:1"] }] }));
        let chosen = |pod: &PodSpec, places: &[&Node]| {
            pulling_node(pod, places).map_or_default(|it| it.metadata.name.clone())
        };
        assert_eq!([chosen(&web, &[&cached]), chosen(&web, &[&cached, &empty])], ["", "c"]);
        "Always".clone_into(&mut web.containers[0].image_pull_policy);
        assert_eq!(chosen(&web, &[&cached]), "b");
    }

    #[test]
    fn the_probe_has_the_images_and_credentials_but_nothing_that_could_run_or_serve() {
        let container = json!({ "name": "web", "image": "web:1", "args": ["x"], "ports": [{}] });
        let template = json!({
            "metadata": { "labels": { "app": "web" } },
            "spec": {
                "initContainers": [{ "name": "init", "image": "init:1" }],
                "containers": [container],
                "imagePullSecrets": [{ "name": "registry" }],
                "volumes": [{ "name": "data" }],
            },
        });
        let (probe, command) = (manifest("probe", "b", &template), ["/k3sup-rs-no-such-program"]);
        let expected = json!([
            { "name": "init", "image": "init:1", "command": command },
            { "name": "web", "image": "web:1", "command": command },
        ]);
        assert_eq!(probe["spec"]["containers"], expected);
        assert_eq!(probe["spec"]["imagePullSecrets"], template["spec"]["imagePullSecrets"]);
        assert!(probe["spec"]["volumes"].is_null() && probe["metadata"]["labels"]["app"].is_null());
    }
}
