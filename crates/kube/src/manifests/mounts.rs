//! Finds the edits after which an application starts without the files that it has now.

use k3sup_rs_core::advice::Remedy;
use serde::Deserialize as _;
use serde_json::Value as Json;

use super::consequences::Consequence;
use super::next_pod::Replacement;
use super::{items, text};
use crate::objects::HostPath;
use crate::workloads::placement::other_place_for_data;

/// Describes a directory of a container that an edit of its workload fills from another place, or not at all.
pub(super) fn other_source(live: &Json, next: &Json) -> Option<Consequence> {
    let later = mounts(next);
    mounts(live).into_iter().find_map(|Mount { container, path, volume, source }| {
        let old = source?;
        // A container may be renamed, or removed with its mounts.
        let is_kept = containers(next).iter().any(|it| text(it, "/name") == container);
        let mut successors = later.iter().filter(|it| !is_kept || it.container == container);
        let effect = match successors.find(|it| it.path == path) {
            Some(new) if new.source.as_ref() == Some(&old) => return None,
            Some(new) => {
                let new = new.source.as_deref().unwrap_or("a volume without its data");
                format!("its new pods get the files of {path} from {new}, and no longer from {old}")
            }
            // Who wants to drop the files also drops their volume.
            None if is_kept && has_volume(next, volume) => {
                format!("its new pods no longer have the files of {old} in {path}")
            }
            None => return None,
        };
        let remedy = Remedy::manual("undo that edit, or copy the files first");
        Some(Consequence { effect, remedy: remedy.when("they need the present files") })
    })
}

/// An entry of `volumeMounts`.
struct Mount<'a> {
    container: &'a str,
    path: &'a str,
    volume: &'a str,
    /// The origin of its files, if that can hold data.
    source: Option<String>,
}

fn containers(workload: &Json) -> &[Json] {
    items(workload, "/spec/template/spec/containers")
}

fn has_volume(workload: &Json, name: &str) -> bool {
    items(workload, "/spec/template/spec/volumes").iter().any(|it| text(it, "/name") == name)
        || items(workload, "/spec/volumeClaimTemplates")
            .iter()
            .any(|it| text(it, "/metadata/name") == name)
}

fn mounts(workload: &Json) -> Vec<Mount<'_>> {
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
    for container in containers(workload) {
        all.extend(items(container, "/volumeMounts").iter().map(|mount| Mount {
            container: text(container, "/name"),
            path: text(mount, "/mountPath").trim_end_matches('/'),
            volume: text(mount, "/name"),
            source: source(mount),
        }));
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
    fn a_mount_is_lost_unless_its_volume_or_container_goes_too() {
        let workload = |container: &str, path: Option<&str>, has_claim: bool| {
            let mounts = Vec::from_iter(path.map(|it| json!({ "name": "d", "mountPath": it })));
            let claim = json!({ "name": "d", "persistentVolumeClaim": { "claimName": "c" } });
            let containers = json!([{ "name": container, "volumeMounts": mounts }]);
            let volumes = Vec::from_iter(has_claim.then_some(claim));
            json!({ "spec": { "template": { "spec": { "containers": containers, "volumes": volumes } } } })
        };
        let live = workload("app", Some("/data"), true);
        for (next, expected) in [
            (workload("app", None, true), true),
            (workload("app", Some("/dta"), true), true),
            (workload("app", Some("/data/"), true), false),
            (workload("app", None, false), false),
            (workload("web", Some("/data"), true), false),
        ] {
            assert_eq!(other_source(&live, &next).is_some(), expected, "{next}");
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
