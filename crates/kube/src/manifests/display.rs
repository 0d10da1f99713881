//! Prepares objects for comparison and for diffs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_cluster::logs::is_credential_name;
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_protocol::ApiBody;
use serde_json::Value as Json;

use super::normalizing::remove;

/// The metadata that the API server maintains.
const SERVER_METADATA: [&str; 6] =
    ["creationTimestamp", "generation", "managedFields", "resourceVersion", "selfLink", "uid"];

/// The annotation in which `kubectl apply` keeps a copy of the object, including a Secret's values.
pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns `object` without its status and the metadata that the API server maintains.
pub(super) fn comparable(object: &Json) -> Json {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.shift_remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Json::as_object_mut) {
        metadata.retain(|key, _| !SERVER_METADATA.contains(&key.as_str()));
    }
    object
}

/// Returns a hash of what people may have changed in `live`. An autoscaler may set the replicas that its `manifest` leaves open.
pub(super) fn live_digest(live: &Json, manifest: &Json) -> ApiBody {
    let mut object = comparable(live);
    if manifest.pointer("/spec/replicas").is_none() {
        remove(&mut object, "/spec", "replicas");
    }
    object.sort_all_objects();
    ApiBody(STANDARD.encode(Sha256::digest(object.to_string().as_bytes())))
}

/// Masks the values of `object` if it is a Secret. Those that differ from the same key in `earlier`
/// are marked as changed.
pub fn mask_secret(object: &mut Json, earlier: Option<&Json>) {
    if object.get("kind").is_none_or(|kind| kind != "Secret") {
        return;
    }
    for (key, value) in object.get_mut("data").and_then(Json::as_object_mut).into_iter().flatten() {
        let old = earlier.and_then(|earlier| earlier.get("data")?.get(key));
        let is_changed = old.is_some_and(|old| old != value);
        *value = if is_changed { format!("{MASK} (changed)") } else { MASK.to_owned() }.into();
    }
    if let Some(copy) =
        object.pointer_mut("/metadata/annotations").and_then(|all| all.get_mut(LAST_APPLIED))
    {
        *copy = MASK.into();
    }
}

/// Masks the values of the environment variables in `part` that are named like credentials. The API server
/// limits the depth.
fn mask_variables(part: &mut Json, earlier: Option<&Json>) {
    let is_credential = part.get("name").and_then(Json::as_str).is_some_and(is_credential_name);
    match part {
        Json::Object(fields) => {
            for (key, value) in fields {
                let old = earlier.and_then(|it| it.get(key));
                if is_credential && key == "value" {
                    let is_changed = old.is_some_and(|old| old != value);
                    *value = [MASK, if is_changed { " (changed)" } else { "" }].concat().into();
                } else {
                    mask_variables(value, old);
                }
            }
        }
        Json::Array(items) => {
            let old_items = earlier.and_then(Json::as_array).map_or(&[][..], Vec::as_slice);
            for item in items {
                let old = old_items.iter().find(|old| old.get("name") == item.get("name"));
                mask_variables(item, old);
            }
        }
        _ => {}
    }
}

/// Returns `object` as YAML with sorted keys, as kubectl prints it.
pub fn to_yaml(object: &Json) -> String {
    let mut object = object.clone();
    object.sort_all_objects();
    k3sup_rs_core::yaml::to_text(&object).unwrap_or_else(|reason| format!("({reason})\n"))
}

/// Returns both sides of a diff. An object that `is_secret` is masked as a whole.
pub(super) fn sides(
    before: Option<&Json>,
    after: Option<&Json>,
    is_secret: bool,
) -> (Option<String>, Option<String>) {
    let show = |object: &Json, earlier: Option<&Json>| {
        if is_secret {
            return if earlier.is_some() {
                format!("{MASK} (changed)\n")
            } else {
                format!("{MASK}\n")
            };
        }
        let mut object = comparable(object);
        mask_secret(&mut object, earlier);
        mask_variables(&mut object, earlier);
        to_yaml(&object)
    };
    (before.map(|object| show(object, None)), after.map(|object| show(object, before)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_diff_hides_only_the_variables_that_are_credentials() {
        let pod = |password: &str| {
            let variables = [("TZ", "UTC"), ("DB_PASSWORD", password)];
            json!({ "env": variables.map(|(name, value)| json!({ "name": name, "value": value })) })
        };
        let (before, after) = sides(Some(&pod("hunter1")), Some(&pod("hunter2")), false);
        let (before, after) = (before.unwrap(), after.unwrap());
        assert!(after.contains("UTC") && after.contains("(changed)"), "{after}");
        assert!(!(before + &after).contains("hunter"), "{after}");
    }

    #[test]
    fn a_diff_shows_which_keys_of_a_secret_change_but_no_value() {
        let secret = |password: &str| {
            json!({
                "kind": "Secret",
                "metadata": { "name": "db", "uid": "1", "annotations": { LAST_APPLIED: password } },
                "data": { "user": "c2hvcA==", "password": password },
            })
        };
        let (before, after) = sides(Some(&secret("b2xk")), Some(&secret("bmV3")), false);
        let text = before.unwrap() + &after.unwrap();
        assert!(
            ["b2xk", "bmV3", "c2hvcA", "uid"].iter().all(|hidden| !text.contains(hidden)),
            "{text}"
        );
        assert_eq!(text.matches("(changed)").count(), 1, "{text}");
    }
}
