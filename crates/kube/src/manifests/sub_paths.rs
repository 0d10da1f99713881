//! Finds a `subPath` that names no key of its `ConfigMap` or Secret. The kubelet mounts an empty
//! directory in the place of the file, so the pod starts, and often passes its probes.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit, keys};
use super::references::{containers, pod_spec};
use super::{items, text};
use crate::discovery::object_path;

/// The kind and the name of an object, and the key that a container mounts.
type Mount<'a> = (&'static str, &'a str, &'a str);

/// Returns the keys that the pods of `workload` mount singly, from volumes that have all keys and are not optional.
pub(super) fn mounted_keys(workload: &Json) -> Vec<Mount<'_>> {
    let spec = pod_spec(workload).unwrap_or(&Json::Null);
    let mounts = containers(spec).flat_map(|it| items(it, "/volumeMounts"));
    let mounted = mounts.filter_map(|mount| {
        let key = text(mount, "/subPath").trim_start_matches("./").trim_end_matches('/');
        let volume =
            items(spec, "/volumes").iter().find(|it| it.get("name") == mount.get("name"))?;
        let sources = [("ConfigMap", "configMap", "/name"), ("Secret", "secret", "/secretName")];
        sources.into_iter().find_map(|(kind, field, name)| {
            let source =
                volume.get(field).filter(|it| it.get("optional") != Some(&Json::Bool(true)))?;
            // The kubelet's own entries, such as `..data`, are no keys.
            let is_key = !matches!(key, "" | ".")
                && !key.starts_with("..")
                && items(source, "/items").is_empty();
            is_key.then(|| (kind, text(source, name), key))
        })
    });
    mounted.collect()
}

/// Returns the effect of a key that the workload of `edit` newly mounts, and that its object lacks.
pub(super) async fn unknown_key(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<Consequence>, ApiError> {
    let (namespace, earlier) = (edit.desired.name.effective_namespace(), mounted_keys(edit.live));
    for (kind, name, key) in mounted_keys(edit.next).into_iter().filter(|it| !earlier.contains(it))
    {
        let desired = changes.manifest(kind, namespace, name);
        let live =
            changes.objects.client.find::<Json>(&object_path("v1", kind, namespace, name)).await?;
        let known: Vec<&str> = desired.into_iter().chain(&live).flat_map(keys).collect();
        // A controller may still have to fill an empty object.
        if !known.is_empty() && !known.contains(&key) {
            return Ok(Some(Consequence {
                effect: format!(
                    "its `subPath` {key} is no key of the {kind} {name}, so its pods would get an empty directory instead of the file"
                ),
                remedy: Remedy::manual("correct the `subPath`, or add that key"),
            }));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_sub_path_of_a_whole_object_is_a_key() {
        let volumes = json!([
            { "name": "site", "configMap": { "name": "a" } },
            { "name": "login", "secret": { "secretName": "b" } },
            { "name": "chosen", "configMap": { "name": "c", "items": [{ "key": "k", "path": "file" }] } },
            { "name": "optional", "configMap": { "name": "d", "optional": true } },
            { "name": "scratch", "emptyDir": {} },
        ]);
        let mount = |it: &Json| json!({ "name": it["name"], "subPath": "./file" });
        let mut mounts: Vec<Json> = items(&volumes, "").iter().map(mount).collect();
        mounts.push(json!({ "name": "site" }));
        let pod = json!({ "containers": [{ "volumeMounts": mounts }], "volumes": volumes });
        let workload = json!({ "spec": { "template": { "spec": pod } } });
        assert_eq!(mounted_keys(&workload), [("ConfigMap", "a", "file"), ("Secret", "b", "file")]);
    }
}
