//! Finds an edit of a Service's `targetPort` that its running pods do not match. The Service changes at
//! once, but the pods only in the course of their rollout, which may also fail.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use serde::Deserialize as _;

use super::consequences::{Consequence, Edit};
use crate::ClusterObjects;
use crate::objects::{Pod, Service};

/// Returns the effect of `edit` on the pods that serve now, and whether it is certain.
pub(super) async fn mismatch(
    objects: &ClusterObjects<'_>,
    edit: &Edit<'_>,
) -> Result<Option<(Consequence, bool)>, ReadError> {
    let [old, new] = [edit.live, edit.next].map(|it| Service::deserialize(it).unwrap_or_default());
    if old.spec.selector != new.spec.selector {
        return Ok(None);
    }
    let serving = objects.pods().await?.iter().filter(|pod| old.selects(pod) && pod.is_ready());
    let pods: Vec<Pod> = serving.cloned().collect();
    Ok(find(&old, &new, &pods))
}

fn find(old: &Service, new: &Service, pods: &[Pod]) -> Option<(Consequence, bool)> {
    let declares = |pod: &Pod, port: u16| {
        pod.spec.containers.iter().flat_map(|it| &it.ports).any(|it| it.container_port == port)
    };
    new.spec.ports.iter().find_map(|port| {
        let former = old.spec.ports.iter().find(|it| (it.port, &it.protocol) == (port.port, &port.protocol))?;
        let (number, target) = (former.target(pods.first()?)?.port(), port.target_port.as_ref()?);
        let is_unresolved = pods.iter().all(|pod| port.target(pod).is_none());
        // A pod may listen on a port that it does not declare.
        let is_undeclared = |pod: &Pod| declares(pod, number) && port.target(pod).is_some_and(|it| !declares(pod, it.port()));
        let step = if is_unresolved {
            format!("rename or add the pods' port with `targetPort: {number}` first, and use the name in a later run")
        } else if pods.iter().all(is_undeclared) {
            "to change the number without an interruption, use the name of the pods' port as `targetPort`".to_owned()
        } else {
            return None;
        };
        let effect = format!(
            "its ready pods do not declare the new `targetPort` {target}, so its port {} may not answer until they are replaced",
            port.port
        );
        Some((Consequence { effect, remedy: Remedy::manual(step) }, is_unresolved))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::objects::samples::parse;

    #[test]
    fn an_unknown_name_is_certain_to_fail_and_an_unknown_number_is_not() {
        let ports = json!([{ "name": "http", "containerPort": 8080 }]);
        let pod = json!({ "spec": { "containers": [{ "ports": ports }] }, "status": { "podIP": "10.42.0.2" } });
        let service = |target: &Json| {
            parse(json!({ "spec": { "ports": [{ "port": 80, "targetPort": target }] } }))
        };
        for (old, new, expected) in [
            (json!("http"), json!("web"), Some(true)),
            (json!(8080), json!("web"), Some(true)),
            (json!(8080), json!(9090), Some(false)),
            (json!(8080), json!("http"), None),
            (json!("http"), json!(8080), None),
            (json!("wrong"), json!("web"), None),
            (json!(7070), json!(9090), None),
        ] {
            let found = find(&service(&old), &service(&new), &[parse(pod.clone())]);
            assert_eq!(found.map(|it| it.1), expected, "{old} to {new}");
        }
    }
}
