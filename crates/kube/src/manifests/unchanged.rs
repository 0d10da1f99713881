//! Recognizes, without a dry run, the objects that applying their manifests would not change.
//!
//! Server-side apply sets the fields of the manifest, and removes those that its manager owns and
//! the manifest lacks. It thus does nothing if k3sup-rs owns exactly the manifest's fields, and they
//! have the manifest's values. In any other case, the API server decides.

use serde_json::{Map, Value as Json};

use super::{FIELD_MANAGER, items, text};

/// Returns whether `live` is certainly the result of applying `desired`.
pub(super) fn is_applied(desired: &Json, live: &Json) -> bool {
    let entry = items(live, "/metadata/managedFields").iter().find(|entry| {
        (text(entry, "/manager"), text(entry, "/operation"), text(entry, "/subresource"))
            == (FIELD_MANAGER, "Apply", "")
    });
    // The paths of fields differ between API versions.
    let entry = entry.filter(|it| it.get("apiVersion") == desired.get("apiVersion"));
    let owned = entry.and_then(|it| it.get("fieldsV1"));
    owned.is_some_and(|owned| agrees(owned, &without_identity(desired), live))
}

/// Removes the fields that nobody owns.
fn without_identity(object: &Json) -> Json {
    let mut fields = object.as_object().cloned().unwrap_or_default();
    fields.retain(|key, value| match (key.as_str(), value) {
        ("apiVersion" | "kind", _) => false,
        ("metadata", Json::Object(metadata)) => {
            metadata.retain(|key, _| key != "name" && key != "namespace");
            !metadata.is_empty()
        }
        _ => true,
    });
    fields.into()
}

/// Compares one value. `owned` is its part of `fieldsV1`, with the keys `f:NAME` for the fields of a
/// mapping, `k:KEYS` for the items of a list, and `.` for the value itself. An atomic value has none.
fn agrees(owned: &Json, desired: &Json, live: &Json) -> bool {
    let parts = || owned.as_object().into_iter().flatten().filter(|(key, _)| *key != ".");
    match (desired, live, parts().count()) {
        (_, _, 0) => desired == live,
        (Json::Object(fields), _, count) if fields.len() == count => {
            fields.iter().all(|(name, value)| {
                let found = owned.get(format!("f:{name}")).zip(live.get(name));
                found.is_some_and(|(owned, live)| agrees(owned, value, live))
            })
        }
        (Json::Array(wanted), Json::Array(found), count)
            if wanted.len() == count && found.len() == count =>
        {
            parts().all(|(key, owned)| {
                let pair = wanted.iter().zip(found).find(|(_, live)| has_key(live, key));
                pair.is_some_and(|(desired, live)| agrees(owned, desired, live))
            })
        }
        _ => false,
    }
}

fn has_key(item: &Json, key: &str) -> bool {
    let fields = key.strip_prefix("k:").and_then(|it| serde_json::from_str::<Map<_, _>>(it).ok());
    fields.is_some_and(|fields| fields.iter().all(|(name, value)| item.get(name) == Some(value)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn any_difference_but_a_default_needs_a_dry_run() {
        let desired = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" },
            "spec": { "selector": { "app": "web" }, "ports": [{ "port": 80, "name": "a" }, { "port": 81 }] },
        });
        let ports = json!({
            r#"k:{"port":80,"protocol":"TCP"}"#: { ".": {}, "f:port": {}, "f:name": {} },
            r#"k:{"port":81,"protocol":"TCP"}"#: { ".": {}, "f:port": {} },
        });
        let entry = json!({
            "manager": "k3sup-rs", "operation": "Apply", "apiVersion": "v1",
            "fieldsV1": { "f:spec": { "f:selector": {}, "f:ports": ports } },
        });
        let ports = json!([{ "port": 80, "name": "a", "protocol": "TCP" }, { "port": 81, "protocol": "TCP" }]);
        let live = json!({
            "metadata": { "managedFields": [entry] },
            "spec": { "type": "ClusterIP", "selector": { "app": "web" }, "ports": ports },
        });
        assert!(is_applied(&desired, &live));
        for (pointer, value) in [
            ("/desired/spec/ports/0", json!({ "port": 80 })),
            ("/desired/spec/ports/0", json!({ "port": 80, "protocol": "TCP" })),
            ("/desired/spec/ports", json!([{ "port": 80, "name": "a" }])),
            ("/desired/spec/ports", json!([{ "port": 81 }, { "port": 80, "name": "a" }])),
            ("/desired/metadata", json!({ "name": "web", "labels": { "a": "b" } })),
            ("/desired/apiVersion", json!("v2")),
            ("/live/spec/selector", json!({ "app": "web", "tier": "1" })),
            ("/live/spec/ports/0/name", json!("b")),
            ("/live/spec/ports/1/protocol", json!("UDP")),
            ("/live/metadata/managedFields/0/manager", json!("kubectl")),
        ] {
            let mut both = json!({ "desired": desired, "live": live });
            *both.pointer_mut(pointer).unwrap() = value;
            assert!(!is_applied(&both["desired"], &both["live"]), "{both}");
        }
    }
}
