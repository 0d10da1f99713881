//! Finds the `ConfigMap` or Secret without which a new pod would not start. A running pod outlives its loss.

use std::collections::BTreeSet;

use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use crate::Client;
use crate::discovery::object_path;
use crate::json::{items, text};
use crate::manifests::references::fields_for;

/// An object, and a key in it unless that is empty.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reference<'a> {
    kind: &'static str,
    name: &'a str,
    key: &'a str,
}

/// Returns the references of the pod `spec` that are not optional.
fn required(spec: &Json) -> BTreeSet<Reference<'_>> {
    let containers = || items(spec, "/containers").iter().chain(items(spec, "/initContainers"));
    let variables =
        containers().flat_map(|it| items(it, "/env")).filter_map(|it| it.get("valueFrom"));
    let volumes = items(spec, "/volumes");
    let sources = variables
        .chain(containers().flat_map(|it| items(it, "/envFrom")))
        .chain(volumes)
        .chain(volumes.iter().flat_map(|it| items(it, "/projected/sources")));
    let mut references = BTreeSet::new();
    for (field, source) in sources.filter_map(Json::as_object).flatten() {
        let is_named = |kind: &&str| fields_for(kind).contains(&field.as_str());
        let Some(kind) = ["ConfigMap", "Secret"].into_iter().find(is_named) else { continue };
        if source.get("optional") != Some(&Json::Bool(true)) {
            let name = text(source, "/name").max(text(source, "/secretName"));
            let keys = items(source, "/items").iter().chain([source]).map(|it| text(it, "/key"));
            references.extend(keys.map(|key| Reference { kind, name, key }));
        }
    }
    references
}

/// Returns the keys that the pod `spec` requires of the object of this `kind` and `name`.
pub(crate) fn required_keys<'a>(spec: &'a Json, kind: &str, name: &str) -> Vec<&'a str> {
    let references = required(spec).into_iter();
    references.filter(|it| it.kind == kind && it.name == name).map(|it| it.key).collect()
}

/// Returns the kind and the name of each object that the pod `spec` requires.
pub fn required_objects(spec: &Json) -> BTreeSet<(&'static str, &str)> {
    required(spec).into_iter().map(|it| (it.kind, it.name)).collect()
}

/// Describes the first object or key that the pod `spec` needs and `namespace` lacks.
pub(super) async fn missing(
    client: &Client,
    namespace: &str,
    spec: &Json,
) -> Result<Option<String>, ApiError> {
    let references = Vec::from_iter(required(spec));
    for group in references.chunk_by(|one, other| (one.kind, one.name) == (other.kind, other.name))
    {
        let Some(Reference { kind, name, .. }) = group.first() else { continue };
        let path = object_path("v1", kind, namespace, name);
        let Some(object) = client.find::<Json>(&path).await? else {
            return Ok(Some(format!("the {kind} {name} does not exist")));
        };
        let has = |key: &str| {
            ["data", "binaryData"]
                .iter()
                .any(|it| object.get(it).and_then(|it| it.get(key)).is_some())
        };
        if let Some(Reference { key, .. }) =
            group.iter().find(|it| !it.key.is_empty() && !has(it.key))
        {
            return Ok(Some(format!("the {kind} {name} has no key {key}")));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn variables_and_volumes_need_their_objects_unless_they_are_optional() {
        let container = json!({
            "env": [{ "valueFrom": { "configMapKeyRef": { "name": "a", "key": "port" } } }],
            "envFrom": [{ "secretRef": { "name": "b" } }, { "secretRef": { "name": "c", "optional": true } }],
        });
        let volumes =
            json!([{ "name": "v", "secret": { "secretName": "d", "items": [{ "key": "crt" }] } }]);
        let spec = json!({ "containers": [container], "volumes": volumes });
        let found: Vec<_> = required(&spec)
            .iter()
            .map(|it| format!("{} {}/{}", it.kind, it.name, it.key))
            .collect();
        assert_eq!(found, ["ConfigMap a/port", "Secret b/", "Secret d/", "Secret d/crt"]);
    }
}
