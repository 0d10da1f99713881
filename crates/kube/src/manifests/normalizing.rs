//! Adapts an object that was written for `kubectl apply` to server-side apply. Performs no I/O.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value as Json};

use super::display::LAST_APPLIED;
use super::text;

/// The metadata of an exported object that the API server refuses to apply.
const EXPORTED_METADATA: [&str; 4] =
    ["managedFields", "resourceVersion", "uid", "creationTimestamp"];

/// Removes what the cluster maintains, and converts what server-side apply does not track.
pub(super) fn normalize(object: &mut Json) {
    for key in EXPORTED_METADATA {
        remove(object, "/metadata", key);
    }
    remove(object, "/metadata/annotations", LAST_APPLIED);
    match text(object, "/kind") {
        "Secret" => encode_string_data(object),
        // Applying the placeholder would revoke the permissions until the controller refills it.
        "ClusterRole" if object.get("aggregationRule").is_some_and(Json::is_object) => {
            remove(object, "", "rules");
        }
        "APIService" => remove_empty_bundle(object, "/spec"),
        "CustomResourceDefinition" => {
            remove_empty_bundle(object, "/spec/conversion/webhook/clientConfig");
        }
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => {
            for webhook in items_mut(object, "/webhooks") {
                remove_empty_bundle(webhook, "/clientConfig");
            }
        }
        _ => {}
    }
}

/// Removes `key` from the mapping at `pointer`.
pub(super) fn remove(object: &mut Json, pointer: &str, key: &str) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Json::as_object_mut) {
        fields.shift_remove(key);
    }
}

pub(super) fn items_mut<'a>(object: &'a mut Json, pointer: &str) -> &'a mut [Json] {
    object.pointer_mut(pointer).and_then(Json::as_array_mut).map_or_default(Vec::as_mut_slice)
}

/// Leaves a `caBundle` that is empty, or a single line break, to the controller that injects it.
fn remove_empty_bundle(object: &mut Json, pointer: &str) {
    if matches!(text(object, &format!("{pointer}/caBundle")), "" | "Cg==") {
        remove(object, pointer, "caBundle");
    }
}

/// Removes the keys without a value, as `kubectl apply` does.
pub(super) fn remove_nulls(value: &mut Json) {
    match value {
        Json::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Json::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Returns the path of the pod's specification in an object of a built-in kind. Only there is it
/// certain what the fields mean, and so safe to edit them.
pub(super) fn pod_pointer(object: &Json) -> Option<&'static str> {
    match (text(object, "/apiVersion"), text(object, "/kind")) {
        ("v1", "Pod") => Some("/spec"),
        ("apps/v1" | "batch/v1", _) => Some(super::references::template_pointer(object)),
        _ => None,
    }
}

/// Removes each environment variable that a later one overrides, and returns their names.
/// Server-side apply refuses repeated names. A variable that another refers to is left alone.
pub(super) fn remove_overridden_variables(object: &mut Json) -> Vec<String> {
    let Some(pod) = pod_pointer(object) else { return Vec::new() };
    let mut removed = Vec::new();
    for list in ["initContainers", "containers"] {
        for container in items_mut(object, &format!("{pod}/{list}")) {
            let Some(Json::Array(variables)) = container.get_mut("env") else { continue };
            let mut rest = std::mem::take(variables).into_iter();
            while let Some(variable) = rest.next() {
                let (name, later) = (text(&variable, "/name"), rest.as_slice());
                let reference = format!("$({name})");
                if later.iter().any(|other| text(other, "/name") == name)
                    && !later.iter().any(|other| text(other, "/value").contains(&reference))
                {
                    removed.push(name.to_owned());
                } else {
                    variables.push(variable);
                }
            }
        }
    }
    removed
}

/// Moves `stringData` into `data`. Server-side apply does not track `stringData`, and would never
/// remove a key that has left it.
fn encode_string_data(secret: &mut Json) {
    let Some(fields) = secret.as_object_mut() else { return };
    let Some(Json::Object(texts)) = fields.shift_remove("stringData") else { return };
    let mut data: Map<String, Json> =
        fields.get("data").and_then(Json::as_object).cloned().unwrap_or_default();
    data.extend(
        texts
            .into_iter()
            .map(|(key, text)| (key, STANDARD.encode(text.as_str().unwrap_or_default()).into())),
    );
    fields.insert("data".to_owned(), data.into());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repeated_variable_is_removed_only_if_it_has_no_effect() {
        let pod = |pairs: &[(&str, &str)]| {
            let env: Json =
                pairs.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
            json!({ "apiVersion": "v1", "kind": "Pod", "spec": { "containers": [{ "env": env }] } })
        };
        let pairs = [("A", "1"), ("PATH", "/a"), ("A", "2"), ("PATH", "$(PATH):/b")];
        let mut object = pod(&pairs);
        assert_eq!(remove_overridden_variables(&mut object), ["A"]);
        assert_eq!(object, pod(&pairs[1..]));
    }

    #[test]
    fn only_the_placeholder_of_a_ca_bundle_is_removed() {
        let webhooks = ["", "Cg==", "Y2E="].map(|it| json!({ "clientConfig": { "caBundle": it } }));
        let mut object = json!({ "kind": "MutatingWebhookConfiguration", "webhooks": webhooks });
        normalize(&mut object);
        let empty = json!({ "clientConfig": {} });
        assert_eq!(object["webhooks"], json!([empty, empty, webhooks[2]]));
    }
}
