//! Compares the contents of two stores.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value as Json;

use crate::contents::INTERNAL_COLLECTIONS;
use crate::{Contents, DecodedObject, Pair, Selector, StoredObject, json};

/// The annotations that controllers renew all the time.
const HEARTBEATS: [&str; 2] = [
    "control-plane.alpha.kubernetes.io/leader",
    "endpoints.kubernetes.io/last-change-trigger-time",
];

/// The scope and detail of a comparison.
#[derive(Clone, Debug, Default)]
pub struct DiffOptions {
    /// Compares only this namespace.
    pub namespace: Option<String>,
    /// Compares only these objects.
    pub selector: Option<Selector>,
    /// Includes Leases, Events, status changes and the API servers' own keys.
    pub all: bool,
    /// Lists the changed fields of each object.
    pub fields: bool,
    /// Leaves the values of Secrets unmasked.
    pub show_secrets: bool,
}

/// The way in which the second store differs from the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Only the second store has it.
    Added,
    /// Only the first store has it.
    Removed,
    /// Its content differs.
    Changed,
}

/// An object that differs.
#[derive(Clone, Debug, Serialize)]
pub struct ObjectChange {
    /// The change.
    pub change: Change,
    /// The object in the second store, or in the first if it was removed.
    #[serde(flatten)]
    pub object: StoredObject,
    /// The fields that differ, if they were requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
    /// The reason why only the stored bytes could be compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A field that differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FieldChange {
    /// The path, such as `spec.containers[web].image`.
    pub path: String,
    /// The value in the first store.
    pub before: Option<Json>,
    /// The value in the second store.
    pub after: Option<Json>,
}

/// A key that differs and is not a Kubernetes object.
#[derive(Clone, Debug, Serialize)]
pub struct KeyChange {
    /// The change.
    pub change: Change,
    /// The key.
    pub key: String,
}

/// The differences between two stores, in the order of their keys.
#[derive(Clone, Debug, Serialize)]
pub struct Diff {
    /// The Kubernetes objects.
    pub objects: Vec<ObjectChange>,
    /// The other keys.
    pub other_keys: Vec<KeyChange>,
}

impl Diff {
    /// Returns the number of objects and other keys with this `change`.
    pub fn count(&self, change: Change) -> usize {
        let objects = self.objects.iter().map(|object| object.change);
        objects
            .chain(self.other_keys.iter().map(|key| key.change))
            .filter(|it| *it == change)
            .count()
    }
}

/// Returns what changed from `before` to `after`.
pub fn compare(before: &Contents, after: &Contents, options: &DiffOptions) -> Diff {
    let (namespace, selector) = (options.namespace.as_deref(), options.selector.as_ref());
    let includes_ephemeral = options.all || selector.is_some_and(Selector::has_kind);
    let (old, new) = (before.select(namespace, selector), after.select(namespace, selector));
    let objects = align(&old, &new, |object| &object.key).filter_map(|sides| {
        let (change, object, fields) = match sides {
            (Some(it), _) | (_, Some(it)) if it.kind.is_ephemeral() && !includes_ephemeral => {
                return None;
            }
            (Some(old), Some(new)) if old.value == new.value => return None,
            (Some(old), Some(new)) => {
                match before.decode(old).and_then(|old| Ok((old, after.decode(new)?))) {
                    Ok(decoded) => (Change::Changed, new, Ok(changed_fields(decoded, options)?)),
                    Err(problem) => (Change::Changed, new, Err(problem)),
                }
            }
            (Some(old), None) => (Change::Removed, old, Ok(Vec::new())),
            (None, new) => (Change::Added, new?, Ok(Vec::new())),
        };
        let (problem, fields) = (fields.as_ref().err().cloned(), fields.unwrap_or_default());
        Some(ObjectChange { change, object: (*object).clone(), fields, problem })
    });
    let other_keys = match (namespace, selector) {
        (None, None) => compare_keys(&before.other_pairs, &after.other_pairs, options.all),
        _ => Vec::new(),
    };
    Diff { objects: objects.collect(), other_keys }
}

/// Pairs the items of two sorted lists that have the same key.
fn align<'a, T>(
    mut old: &'a [T],
    mut new: &'a [T],
    key: fn(&T) -> &[u8],
) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
    std::iter::from_fn(move || {
        let next = old.first().into_iter().chain(new.first()).map(key).min()?;
        let take = |list: &mut &'a [T]| {
            if key(list.first()?) == next { list.split_off_first() } else { None }
        };
        Some((take(&mut old), take(&mut new)))
    })
}

fn compare_keys(before: &[Pair], after: &[Pair], includes_internal: bool) -> Vec<KeyChange> {
    let is_internal = |key: &str| {
        let collection = key.strip_prefix("/registry/").and_then(|path| path.split('/').next());
        key == "compact_rev_key" || collection.is_some_and(|it| INTERNAL_COLLECTIONS.contains(&it))
    };
    let changes = align(before, after, |pair| &pair.0).filter_map(|sides| {
        let (change, (key, _)) = match sides {
            (Some(old), Some(new)) => (old != new).then_some((Change::Changed, new))?,
            (Some(old), None) => (Change::Removed, old),
            (None, new) => (Change::Added, new?),
        };
        Some(KeyChange { change, key: String::from_utf8_lossy(key).into_owned() })
    });
    changes.filter(|change| includes_internal || !is_internal(&change.key)).collect()
}

/// Returns `None` if the objects are equal in all fields that count.
fn changed_fields(
    (mut old, mut new): (DecodedObject, DecodedObject),
    options: &DiffOptions,
) -> Option<Vec<FieldChange>> {
    for DecodedObject { json: object, .. } in [&mut old, &mut new] {
        json::remove(object, "/metadata", &["managedFields", "generation", "selfLink"]);
        if !options.all {
            json::remove(object, "", &["status"]);
            json::remove(object, "/metadata/annotations", &HEARTBEATS);
        }
    }
    if old.json == new.json {
        return None;
    }
    let mut fields = Vec::new();
    if options.fields {
        if !options.show_secrets {
            new.mask(Some(&old));
            old.mask(None);
        }
        add_differences("", Some(&old.json), Some(&new.json), &mut fields);
    }
    Some(fields)
}

fn add_differences(path: &str, old: Option<&Json>, new: Option<&Json>, out: &mut Vec<FieldChange>) {
    match (old, new) {
        _ if old == new => {}
        (Some(Json::Object(old)), Some(Json::Object(new))) => {
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let path = match path {
                    _ if key.contains(['.', '/']) => format!("{path}[{key}]"),
                    "" => key.clone(),
                    _ => format!("{path}.{key}"),
                };
                add_differences(&path, old.get(key), new.get(key), out);
            }
        }
        (Some(Json::Array(old)), Some(Json::Array(new))) => {
            let count = out.len();
            if let Some((old_names, new_names)) = unique_names(old).zip(unique_names(new)) {
                for name in old_names.union(&new_names) {
                    let is_named = |item: &&Json| json::text(item, "/name") == *name;
                    let (old, new) = (old.iter().find(is_named), new.iter().find(is_named));
                    add_differences(&format!("{path}[{name}]"), old, new, out);
                }
            }
            // The items have no names, or only their order differs.
            if out.len() == count {
                for index in 0..old.len().max(new.len()) {
                    add_differences(
                        &format!("{path}[{index}]"),
                        old.get(index),
                        new.get(index),
                        out,
                    );
                }
            }
        }
        _ => out.push(FieldChange {
            path: path.to_owned(),
            before: old.cloned(),
            after: new.cloned(),
        }),
    }
}

/// Returns the names of `items`, if each has a different one.
fn unique_names(items: &[Json]) -> Option<BTreeSet<&str>> {
    let names: BTreeSet<_> = items.iter().filter_map(|item| item.get("name")?.as_str()).collect();
    (names.len() == items.len()).then_some(names)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{contents, object};

    fn state(version: u8) -> Contents {
        let containers = json!([{ "name": "a" }, { "name": "b", "image": format!("b:{version}") }]);
        contents(&[
            object("v1", "ConfigMap", &format!("only-{version}"), json!({})),
            object("coordination.k8s.io/v1", "Lease", "leader", json!({ "spec": version })),
            object("v1", "Pod", "web", json!({ "spec": { "containers": containers } })),
            object("v1", "Secret", "db", json!({ "data": { "user": "u", "key": version } })),
            object("v1", "Service", "web", json!({ "status": version })),
        ])
    }

    fn changes(options: &DiffOptions) -> Vec<String> {
        let diff = compare(&state(1), &state(2), options);
        let describe = |it: &ObjectChange| {
            let fields = it.fields.iter().map(|it| format!(" {}={}", it.path, json!(it.after)));
            format!("{:?} {}{}", it.change, it.object, fields.collect::<Vec<_>>().concat())
        };
        diff.objects.iter().map(describe).collect()
    }

    #[test]
    fn fields_are_listed_without_the_values_of_secrets() {
        let expected = [
            "Removed ConfigMap shop/only-1".to_owned(),
            "Added ConfigMap shop/only-2".to_owned(),
            "Changed Pod shop/web spec.containers[b].image=\"b:2\"".to_owned(),
            format!(
                "Changed Secret shop/db data.key=\"{} (changed)\"",
                k3sup_rs_core::secret::MASK
            ),
        ];
        assert_eq!(changes(&DiffOptions { fields: true, ..DiffOptions::default() }), expected);
    }

    #[test]
    fn leases_and_status_count_on_request() {
        assert_eq!(changes(&DiffOptions { all: true, ..DiffOptions::default() }).len(), 6);
        let leases = DiffOptions { selector: "lease".parse().ok(), ..DiffOptions::default() };
        assert_eq!(changes(&leases), ["Changed Lease shop/leader"]);
    }
}
