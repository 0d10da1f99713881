//! Predicts where a drain sends the last ready pods of workloads, and what their replacements need there.

use std::collections::BTreeSet;

use k3sup_rs_protocol::MovingHostPath;
use serde::Deserialize as _;

use super::planning::Surroundings;
use super::recovery::Workload;
use crate::json::items;
use crate::objects::{Node, Pod, Selector};
use crate::workloads::name_of;
use crate::workloads::placement::{host_paths, volumes_of};

const ANTI_AFFINITY: &str =
    "/spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution";

/// A workload that a drain evicts, and whose next pod is known.
pub(super) struct Move<'a> {
    pub(super) workload: Workload,
    /// One of its ready pods.
    pub(super) pod: &'a Pod,
    /// The other nodes that may take it.
    pub(super) places: Vec<&'a Node>,
}

impl Surroundings {
    /// Returns the UIDs of the workloads that fit on no other node, however much room there is.
    pub(super) fn pinned(&self, node: &str) -> BTreeSet<String> {
        let workloads = self.workloads().into_iter();
        workloads.filter(|it| self.places(node, it).is_empty()).map(|it| it.uid).collect()
    }

    /// Returns where `workloads` may go from `node`. An operator may place its own pods.
    fn moves(&self, node: &str, workloads: Vec<Workload>) -> impl Iterator<Item = Move<'_>> {
        workloads.into_iter().filter_map(move |workload| {
            self.controllers.get(&workload.uid)?;
            Some(Move {
                pod: self.pods.iter().find(|pod| workload.owns(pod) && pod.is_ready())?,
                places: self.places(node, &workload),
                workload,
            })
        })
    }

    /// Returns the workloads whose last ready pod ends before its replacement starts.
    pub(super) fn interruptions(&self, node: &str) -> Vec<Move<'_>> {
        let moves = self.moves(node, self.confined());
        moves.filter(|it| it.workload.ready == 1 || it.places.is_empty()).collect()
    }

    /// Returns the workloads that stay down without the `leaving` nodes, unless their owner lets them run elsewhere.
    /// No edit moves a workload whose volume is tied to a node, and `remove` lists such volumes before it asks.
    pub(super) fn pinned_by_selectors(&self, leaving: &[&str]) -> Vec<String> {
        let has_local_volume = |pod| {
            volumes_of(pod, &self.volumes).any(|volume| {
                !self.nodes.iter().all(|it| volume.spec.node_affinity.required.admits(it))
            })
        };
        let leaves = |place: &&Node| leaving.contains(&place.metadata.name.as_str());
        self.moves(leaving.first().unwrap_or(&""), self.confined())
            .filter(|it| self.obstacle(&it.pod.spec.node_name).is_none())
            .filter(|it| it.places.iter().all(leaves) && !has_local_volume(it.pod))
            .filter_map(|it| name_of(it.pod))
            .map(String::from)
            .collect()
    }

    /// Returns whether `place` has a ready replica of `workload` beside which its next pod must not run.
    fn is_taken(&self, workload: &Workload, place: &Node) -> bool {
        let controller = self.controllers.get(&workload.uid);
        let terms = controller.into_iter().flat_map(|it| items(it, ANTI_AFFINITY));
        let mut selectors =
            terms.filter_map(|it| Selector::deserialize(it.get("labelSelector")?).ok());
        let is_replica = |pod: &&Pod| {
            workload.owns(pod) && pod.is_ready() && pod.spec.node_name == place.metadata.name
        };
        let replica = self.neighbours.iter().find(is_replica);
        replica.is_some_and(|pod| selectors.any(|it| it.matches(&pod.metadata.labels)))
    }

    /// Returns the directories that workloads leave behind, because nothing ties their pods to `node`.
    pub(super) fn moving_host_paths(&self, node: &str) -> Vec<MovingHostPath> {
        // Each pod of a StatefulSet has its own data, whatever other replicas there are.
        let mut workloads = self.workloads();
        workloads
            .retain(|it| it.name.kind == "StatefulSet" || it.count_ready(&self.pods) >= it.ready);
        let mut all = Vec::new();
        for Move { workload, pod, mut places } in self.moves(node, workloads) {
            places.retain(|it| !self.is_taken(&workload, it));
            if places.is_empty() {
                continue;
            }
            all.extend(host_paths(pod, &self.volumes).into_iter().map(|path| MovingHostPath {
                workload: name_of(pod).map_or_default(String::from),
                path: path.to_owned(),
                places: places.iter().map(|it| it.metadata.name.clone()).collect(),
            }));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, parse, pod};

    #[test]
    fn only_a_pod_that_is_known_to_move_leaves_its_host_path() {
        for (path, node_count, template, expected) in [
            ("/srv/db", 2, Some(json!({})), 1),
            ("/etc/localtime", 2, Some(json!({})), 0),
            ("/dev/ttyUSB0", 2, Some(json!({})), 1),
            ("/dev", 2, Some(json!({})), 0),
            ("/srv/db", 1, Some(json!({})), 0),
            ("/srv/db", 2, Some(json!({ "nodeName": "a" })), 0),
            ("/srv/db", 2, None, 0),
        ] {
            let mut db = pod("db-0", "a", Some("StatefulSet"));
            db.spec.volumes = parse(json!([{ "hostPath": { "path": path } }]));
            let all = Surroundings {
                nodes: ["a", "b"].into_iter().take(node_count).map(node).collect(),
                pods: vec![db.clone()],
                neighbours: vec![db],
                controllers: template
                    .iter()
                    .map(|it| ("db".to_owned(), json!({ "spec": { "template": { "spec": it } } })))
                    .collect(),
                ..Surroundings::default()
            };
            assert_eq!(all.moving_host_paths("a").len(), expected, "{path} {template:?}");
        }
    }

    #[test]
    fn a_workload_is_pinned_by_its_selector_only_without_another_pod_and_a_local_volume() {
        let term = json!({ "key": "metadata.name", "operator": "In", "values": ["a"] });
        let local = json!({ "required": { "nodeSelectorTerms": [{ "matchFields": [term] }] } });
        let on_a = json!({ "kubernetes.io/hostname": "a" });
        for (selector, affinity, places, expected) in [
            (&on_a, &json!({}), &["a"][..], 1),
            (&on_a, &json!({}), &["a", "a"], 1),
            (&on_a, &json!({}), &["a", "b"], 0),
            (&on_a, &local, &["a"], 0),
            (&json!({}), &json!({}), &["a"], 0),
        ] {
            let mut pods: Vec<_> =
                places.iter().map(|it| pod("db-0", it, Some("StatefulSet"))).collect();
            pods[0].spec.node_selector = parse(selector.clone());
            pods[0].spec.volumes =
                parse(json!([{ "persistentVolumeClaim": { "claimName": "db" } }]));
            let claim = json!({ "namespace": "shop", "name": "db" });
            let all = Surroundings {
                nodes: ["a", "b"].map(node).into(),
                pods: pods.iter().filter(|it| it.spec.node_name == "a").cloned().collect(),
                neighbours: pods,
                volumes: parse(
                    json!([{ "spec": { "claimRef": claim, "nodeAffinity": affinity } }]),
                ),
                controllers: [("db".to_owned(), json!({}))].into(),
                ..Surroundings::default()
            };
            assert_eq!(
                all.pinned_by_selectors(&["a"]).len(),
                expected,
                "{selector} {affinity} {places:?}"
            );
        }
    }

    #[test]
    fn a_workload_is_pinned_if_all_the_nodes_that_it_selects_leave() {
        let mut nodes = ["a", "b", "c"].map(node);
        let mut pods = ["a", "b"].map(|it| pod("web", it, Some("StatefulSet")));
        for (node, pod) in nodes.iter_mut().zip(&mut pods) {
            node.metadata.labels.insert("disk".to_owned(), "fast".to_owned());
            pod.spec.node_selector = parse(json!({ "disk": "fast" }));
        }
        let pinned = |leaving: &[&str]| {
            let leaves = |pod: &&Pod| leaving.contains(&pod.spec.node_name.as_str());
            let all = Surroundings {
                nodes: nodes.to_vec(),
                pods: pods.iter().filter(leaves).cloned().collect(),
                neighbours: pods.to_vec(),
                controllers: [("web".to_owned(), json!({}))].into(),
                ..Surroundings::default()
            };
            all.pinned_by_selectors(leaving).len()
        };
        assert_eq!([pinned(&["a"]), pinned(&["a", "c"]), pinned(&["a", "b"])], [0, 0, 1]);
    }

    #[test]
    fn a_pod_does_not_move_to_a_replica_that_it_avoids() {
        for (avoided, expected) in [("db", 0), ("web", 1)] {
            let term = json!({ "labelSelector": { "matchLabels": { "app": avoided } } });
            let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
            let template = json!({ "spec": { "affinity": { "podAntiAffinity": required } } });
            let mut db = pod("db-0", "a", Some("StatefulSet"));
            db.spec.volumes = parse(json!([{ "hostPath": { "path": "/srv/db" } }]));
            let all = Surroundings {
                nodes: ["a", "b"].map(node).into(),
                pods: vec![db.clone()],
                neighbours: vec![db, pod("db-1", "b", Some("StatefulSet"))],
                controllers: [("db".to_owned(), json!({ "spec": { "template": template } }))]
                    .into(),
                ..Surroundings::default()
            };
            assert_eq!(all.moving_host_paths("a").len(), expected, "{avoided}");
        }
    }

    #[test]
    fn a_replica_elsewhere_stands_in_only_for_the_files_of_a_stateless_pod() {
        for (kind, expected) in [("StatefulSet", 1), ("ReplicaSet", 0)] {
            let mut db = pod("db-0", "a", Some(kind));
            db.spec.volumes = parse(json!([{ "hostPath": { "path": "/srv/db" } }]));
            let all = Surroundings {
                nodes: ["a", "b", "c"].map(node).into(),
                pods: vec![db.clone()],
                neighbours: vec![db, pod("db-1", "b", Some(kind))],
                controllers: [("db".to_owned(), json!({}))].into(),
                ..Surroundings::default()
            };
            assert_eq!(all.moving_host_paths("a").len(), expected, "{kind}");
        }
    }
}
