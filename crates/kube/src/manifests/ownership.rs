//! Edits a live object so that server-side apply can make it equal to its manifest.
//!
//! Server-side apply removes only the fields that k3sup-rs alone owns. That excludes the fields that
//! kubectl has set too, and the API server's defaults.

use serde_json::{Map, Value as Json, json};

use super::display::LAST_APPLIED;
use super::{FIELD_MANAGER, account, items, text};

const CLIENT_SIDE_APPLY: &str = "kubectl-client-side-apply";

/// Returns `live` with the edits that must precede applying `desired`, if there are any.
pub(super) fn prepared(live: &Json, desired: &Json) -> Option<Json> {
    let mut edited = live.clone();
    switch_strategy(&mut edited, desired);
    account::take_over(&mut edited, desired);
    if let Some(entries) = edited.pointer_mut("/metadata/managedFields") {
        *entries = take_over(items(entries, "")).into();
    }
    (edited != *live).then_some(edited)
}

/// Removes the default `rollingUpdate`, which is invalid with any other strategy.
fn switch_strategy(live: &mut Json, desired: &Json) {
    let pointer = match (text(desired, "/apiVersion"), text(desired, "/kind")) {
        ("apps/v1", "Deployment") => "/spec/strategy",
        ("apps/v1", "StatefulSet") => "/spec/updateStrategy",
        _ => return,
    };
    let wanted = text(desired, &format!("{pointer}/type"));
    if let Some(strategy) = live.pointer_mut(pointer)
        && matches!(wanted, "Recreate" | "OnDelete")
    {
        *strategy = json!({ "type": wanted });
    }
}

/// Gives k3sup-rs all fields of `kubectl apply`, and sole ownership of the fields that it shares with
/// other kubectl commands.
fn take_over(entries: &[Json]) -> Vec<Json> {
    let is_absorbed = |entry: &Json| {
        [FIELD_MANAGER, CLIENT_SIDE_APPLY].contains(&text(entry, "/manager"))
            && text(entry, "/subresource").is_empty()
    };
    // The API server lists the entries of server-side apply first.
    let Some(first) = entries.iter().find(|entry| is_absorbed(entry)) else {
        return entries.to_vec();
    };
    // The paths of fields differ between API versions.
    let is_comparable = |entry: &Json| entry.get("apiVersion") == first.get("apiVersion");
    let fields_of =
        |entry: &Json| entry.get("fieldsV1").and_then(Json::as_object).cloned().unwrap_or_default();
    let mut ours = Map::new();
    for entry in entries.iter().filter(|entry| is_absorbed(entry) && is_comparable(entry)) {
        add_fields(&mut ours, &fields_of(entry));
    }
    let edit = |entry: &Json| {
        let mut edited = entry.as_object()?.clone();
        if entry == first {
            edited.insert("manager".to_owned(), FIELD_MANAGER.into());
            edited.insert("operation".to_owned(), "Apply".into());
            edited.insert("fieldsV1".to_owned(), ours.clone().into());
        } else if is_absorbed(entry) {
            return None;
        } else if text(entry, "/manager").starts_with("kubectl")
            && text(entry, "/subresource").is_empty()
            && is_comparable(entry)
        {
            let mut theirs = fields_of(entry);
            remove_fields(&mut theirs, &ours);
            if theirs.is_empty() {
                return None;
            }
            edited.insert("fieldsV1".to_owned(), theirs.into());
        }
        Some(Json::Object(edited))
    };
    entries.iter().filter_map(edit).collect()
}

fn add_fields(fields: &mut Map<String, Json>, added: &Map<String, Json>) {
    for (key, value) in added {
        match (fields.get_mut(key), value) {
            (Some(Json::Object(inner)), Json::Object(value)) => add_fields(inner, value),
            _ => drop(fields.insert(key.clone(), value.clone())),
        }
    }
}

fn remove_fields(fields: &mut Map<String, Json>, removed: &Map<String, Json>) {
    fields.retain(|key, value| match (value, removed.get(key)) {
        (Json::Object(inner), Some(Json::Object(removed))) => {
            remove_fields(inner, removed);
            !inner.is_empty()
        }
        _ => true,
    });
}

/// Returns the manifest that kubectl has applied to `live`, if it sets something that `desired`
/// does not. A dry run cannot show the removal, because kubectl still owns the field.
pub(super) fn replaced_manifest(live: &Json, desired: &Json) -> Option<Json> {
    let copy = live.pointer("/metadata/annotations")?.get(LAST_APPLIED)?.as_str()?;
    let mut manifest: Json = serde_json::from_str(copy).ok()?;
    super::normalizing::normalize(&mut manifest);
    if desired.pointer("/metadata/namespace").is_none() {
        manifest.get_mut("metadata")?.as_object_mut()?.shift_remove("namespace");
    }
    (!is_subset(&manifest, desired)).then_some(manifest)
}

/// Returns whether `whole` has all the fields of `part`, with the same values.
pub(super) fn is_subset(part: &Json, whole: &Json) -> bool {
    match part {
        Json::Null => true,
        Json::Object(fields) => fields
            .iter()
            .all(|(key, value)| is_subset(value, whole.get(key).unwrap_or(&Json::Null))),
        _ => part == whole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(manager: &str, operation: &str, keys: &str) -> Json {
        let keys: Map<String, Json> =
            keys.chars().map(|key| (format!("f:{key}"), json!({}))).collect();
        json!({ "manager": manager, "operation": operation, "fieldsV1": { "f:data": keys } })
    }

    #[test]
    fn fields_are_taken_from_kubectl_and_from_nothing_else() {
        let taken = take_over(&[
            entry(FIELD_MANAGER, "Apply", "a"),
            entry("helm", "Apply", "a"),
            entry(CLIENT_SIDE_APPLY, "Update", "b"),
            entry("kubectl-create", "Update", "ac"),
        ]);
        let expected = [
            entry(FIELD_MANAGER, "Apply", "ab"),
            entry("helm", "Apply", "a"),
            entry("kubectl-create", "Update", "c"),
        ];
        assert_eq!(taken, expected);
        assert_eq!(take_over(&taken), expected);
    }
}
