//! Predicts whether the pods that an edit of a workload replaces get successors that can start.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::{items, text};
use crate::ClusterObjects;
use crate::client::is_outage;
use crate::maintenance::planning::tolerates_cordon;
use crate::maintenance::{admission, is_cordoned_by_user};
use crate::objects::{Node, PersistentVolume, Pod, PodVolume};
use crate::workloads::name_of;
use crate::workloads::placement::fits_without_cordon;
use crate::workloads::replacements::admit;

/// What bears on the rollout of an edit. It is empty if the edit replaces no ready pod.
#[derive(Default)]
pub(super) struct Replacement {
    /// The workload after the edit.
    pub(super) workload: Json,
    /// Its ready pods.
    pub(super) pods: Vec<Pod>,
    pub(super) nodes: Vec<Node>,
    pub(super) volumes: Vec<PersistentVolume>,
}

impl Replacement {
    pub(super) async fn read(
        objects: &ClusterObjects<'_>,
        edit: &Edit<'_>,
    ) -> Result<Self, ReadError> {
        if edit.live.is_null() || !edit.changes("/spec/template") {
            return Ok(Self::default());
        }
        let name = Some(edit.desired.name.qualified());
        let (pods, nodes, volumes) =
            futures::try_join!(objects.pods(), objects.nodes(), objects.volumes())?;
        let pods =
            pods.iter().filter(|pod| pod.is_ready() && name_of(pod) == name).cloned().collect();
        Ok(Self {
            workload: edit.next.clone(),
            pods,
            nodes: nodes.to_vec(),
            volumes: volumes.to_vec(),
        })
    }

    /// Returns the pod that takes the place of `present`. That of a `StatefulSet` gets the same claims.
    pub(super) fn successor(&self, present: &Pod) -> Option<Pod> {
        let mut pod = Pod::of_template(&self.workload)?;
        pod.metadata.namespace.clone_from(&present.metadata.namespace);
        for template in items(&self.workload, "/spec/volumeClaimTemplates") {
            let mut volume = PodVolume::default();
            volume.persistent_volume_claim.claim_name =
                format!("{}-{}", text(template, "/metadata/name"), present.metadata.name);
            pod.spec.volumes.push(volume);
        }
        Some(pod)
    }

    /// Returns the pods that end before their successors start. Only a Deployment with a rolling update has none.
    fn ending_first(&self) -> &[Pod] {
        let ends_pods_first = text(&self.workload, "/spec/strategy/type") != "RollingUpdate"
            && text(&self.workload, "/spec/updateStrategy/type") != "OnDelete"
            && self.workload.pointer("/spec/paused").is_none_or(|it| it == false)
            && self.workload.pointer("/spec/replicas").is_none_or(|it| it != 0);
        if ends_pods_first { &self.pods } else { &[] }
    }

    /// Describes the violation for which the API would reject their successors. Other rejections may be for lack of an
    /// object of this run.
    pub(super) async fn pod_security(
        &self,
        changes: &Changes<'_>,
    ) -> Result<Option<Consequence>, ApiError> {
        let Some((present, next)) =
            self.ending_first().first().zip(admission::new_pod(&self.workload))
        else {
            return Ok(None);
        };
        let namespace = &present.metadata.namespace;
        let rejection = match admit(changes.objects.client, namespace, &next).await {
            Err(error) if is_outage(&error) => return Err(error),
            result => result.err().map_or_default(|error| error.message),
        };
        let Some((_, violation)) = rejection.split_once("violates PodSecurity ") else {
            return Ok(None);
        };
        // The same run may relax the level.
        let level = "/metadata/labels/pod-security.kubernetes.io~1enforce";
        let mut own = changes
            .desired
            .iter()
            .filter(|it| it.name.kind == "Namespace" && it.name.name == *namespace);
        let stays = own.all(|it| violation.starts_with(&format!("\"{}:", text(&it.object, level))));
        Ok(stays.then(|| Consequence {
            effect: format!("its old pod would end, and the new one violates PodSecurity {violation}"),
            remedy: Remedy::manual(format!("give the pod those settings, or lower the level in the labels of the namespace {namespace}")),
        }))
    }

    /// Describes the cordons of the user that leave one of their successors no node. The pods of a `DaemonSet` tolerate cordons.
    pub(super) fn cordons(&self) -> Option<Consequence> {
        let movable = self.ending_first().iter().filter(|pod| !pod.belongs_to_node());
        let mut successors = movable
            .filter_map(|pod| self.successor(pod))
            .filter(|pod| !tolerates_cordon(pod) && pod.spec.node_name.is_empty());
        let places = successors.find_map(|pod| {
            let places =
                self.nodes.iter().filter(|it| fits_without_cordon(&pod, it, &self.volumes));
            let places: Vec<&Node> = places.collect();
            (!places.is_empty() && places.iter().copied().all(is_cordoned_by_user))
                .then_some(places)
        })?;
        let names: Vec<&str> = places.iter().map(|it| it.metadata.name.as_str()).collect();
        Some(Consequence {
            effect: "its old pod would end, and all nodes that fit the new one are cordoned"
                .to_owned(),
            remedy: Remedy::manual(format!("run `kubectl uncordon {}`", names.join(" ")))
                .then_again(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::maintenance::ANNOTATION;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn only_cordons_on_all_nodes_that_fit_are_an_obstacle() {
        let term = json!({ "matchFields": [{ "operator": "In", "values": ["a"] }] });
        let volumes: Vec<PersistentVolume> = parse(json!([{ "spec": {
            "claimRef": { "namespace": "shop", "name": "data-db-0" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } },
        } }]));
        let selector = json!({ "spec": { "nodeSelector": { "kubernetes.io/hostname": "a" } } });
        let claims = json!([{ "metadata": { "name": "data" } }]);
        for (spec, is_drained, expected) in [
            (json!({ "template": {} }), false, false),
            (json!({ "template": selector }), false, true),
            (json!({ "template": selector }), true, false),
            (json!({ "template": selector, "replicas": 0 }), false, false),
            (json!({ "template": {}, "volumeClaimTemplates": claims }), false, true),
        ] {
            let mut nodes = ["a", "b"].map(node);
            nodes[0].spec.unschedulable = true;
            let record = json!({ "cordoned": is_drained }).to_string();
            nodes[0].metadata.annotations.insert(ANNOTATION.to_owned(), record);
            let replacement = Replacement {
                workload: json!({ "spec": spec }),
                pods: vec![pod("db-0", "a", Some("StatefulSet"))],
                nodes: nodes.into(),
                volumes: volumes.clone(),
            };
            let advice = replacement.cordons().map_or_default(|it| it.to_string());
            assert_eq!(advice.contains("`kubectl uncordon a`"), expected, "{spec} {is_drained}");
        }
    }
}
