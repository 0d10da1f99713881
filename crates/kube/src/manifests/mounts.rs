//! Finds the edits after which an application starts without the files that it has now.

use k3sup_rs_core::advice::Remedy;
use serde::Deserialize as _;
use serde_json::Value as Json;

use super::consequences::Consequence;
use super::next_pod::Replacement;
use super::{items, text};
use crate::objects::HostPath;
use crate::workloads::placement::other_place_for_data;

/// Describes a directory of a container that an edit of its workload fills from another place.
pub(super) fn other_source(live: &Json, next: &Json) -> Option<Consequence> {
    let later = sources(next);
    sources(live).into_iter().find_map(|(place @ (_, path), old)| {
        let (old, (_, new)) = (old?, later.iter().find(|(other, _)| *other == place)?);
        let new = new.as_deref().unwrap_or("a volume without its data");
        (new != old).then(|| Consequence {
            effect: format!(
                "its new pods get the files of {path} from {new}, and no longer from {old}"
            ),
            remedy: Remedy::manual("undo that edit, or copy the files first")
                .when("they need the present files"),
        })
    })
}

/// Returns the container and the path of each mount of `workload`, with its source if that can hold data.
fn sources(workload: &Json) -> Vec<((&str, &str), Option<String>)> {
    let volumes = items(workload, "/spec/template/spec/volumes");
    let source = |mount: &Json| {
        let name = text(mount, "/name");
        let volume = match volumes.iter().find(|it| text(it, "/name") == name) {
            None => format!("the claim template {name}"),
            Some(volume) => match volume.get("hostPath") {
                Some(path) => format!(
                    "the hostPath {}",
                    HostPath::deserialize(path).ok()?.data()?.trim_end_matches('/')
                ),
                None => format!(
                    "the claim {}",
                    volume.pointer("/persistentVolumeClaim/claimName")?.as_str()?
                ),
            },
        };
        Some(match text(mount, "/subPath") {
            "" => volume,
            part => format!("{part} in {volume}"),
        })
    };
    let mut all = Vec::new();
    for container in items(workload, "/spec/template/spec/containers") {
        let mounts = items(container, "/volumeMounts").iter();
        all.extend(
            mounts.map(|it| ((text(container, "/name"), text(it, "/mountPath")), source(it))),
        );
    }
    all
}

/// Describes a node on which the successor of a workload's only pod would lack the files of that pod.
pub(super) fn moving_host_path(replacement: &Replacement) -> Option<Consequence> {
    let [present] = replacement.pods.as_slice() else { return None };
    let mut next = replacement.successor(present).filter(|_| !present.belongs_to_node())?;
    let mut nodes = replacement.nodes.clone();
    nodes.retain(|it| ["", &it.metadata.name].contains(&next.spec.node_name.as_str()));
    next.spec.node_name.clone_from(&present.spec.node_name);
    let (other, path) = other_place_for_data(&next, &nodes, &replacement.volumes)?;
    Some(Consequence {
        effect: format!(
            "its new pod may start on {other}, and then gets that node's hostPath {path}"
        ),
        remedy: Remedy::manual(format!(
            "give it a `nodeSelector` for {}, where it runs now, unless {other} has the same files or you copy them there first",
            present.spec.node_name
        ))
        .when("it needs its present files, and that path is not a network share"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::samples::{node, pod};

    #[test]
    fn a_mount_that_gets_other_data_is_named() {
        let workload = |mut volume: Json, part: &str| {
            volume["name"] = json!("data");
            let mounts = json!([{ "name": "data", "mountPath": "/data", "subPath": part }]);
            let pod = json!({ "containers": [{ "volumeMounts": mounts }], "volumes": [volume] });
            json!({ "spec": { "template": { "spec": pod } } })
        };
        let path = |path: &str| json!({ "hostPath": { "path": path } });
        let scratch = json!({ "emptyDir": {} });
        for (live, next, part, expected) in [
            (path("/srv/a"), path("/srv/a/"), "", false),
            (path("/srv/a"), path("/srv/b"), "", true),
            (path("/srv/a"), path("/srv/a"), "db", true),
            (path("/srv/a"), scratch.clone(), "", true),
            (path("/var/log"), path("/var/log/pods"), "", false),
            (scratch, path("/srv/a"), "", false),
        ] {
            let (live, next) = (workload(live, ""), workload(next, part));
            assert_eq!(other_source(&live, &next).is_some(), expected, "{live} {next}");
        }
    }

    #[test]
    fn a_pod_leaves_its_files_unless_it_is_tied_to_their_node() {
        for (name, expected) in [("", true), ("a", false), ("b", true)] {
            let volumes = json!([{ "hostPath": { "path": "/srv/db" } }]);
            let template = json!({ "spec": { "nodeName": name, "volumes": volumes } });
            let warning = moving_host_path(&Replacement {
                workload: json!({ "spec": { "template": template } }),
                pods: vec![pod("db-1", "a", None)],
                nodes: ["a", "b"].map(node).into(),
                volumes: Vec::new(),
            });
            assert_eq!(warning.is_some(), expected, "{name}");
        }
    }
}
