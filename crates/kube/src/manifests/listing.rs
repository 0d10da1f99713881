//! Reads many objects with one request per collection.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use serde_json::Value as Json;

use super::text;
use crate::{Client, escape};

/// The number of objects in a collection from which it is listed.
const OBJECTS_MIN: usize = 4;

const LISTS_AT_ONCE: usize = 4;

/// Returns some of the objects at `paths`, by their paths. The caller must ask for the others.
pub(super) async fn prefetch(client: &Client, paths: &[Option<String>]) -> BTreeMap<String, Json> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for (collection, _) in paths.iter().flatten().filter_map(|path| path.rsplit_once('/')) {
        *counts.entry(collection).or_default() += 1;
    }
    counts.retain(|_, count| *count >= OBJECTS_MIN);
    // The limit bounds the cost of a collection that mostly holds other objects.
    let lists: Vec<_> =
        counts.into_iter().map(|(path, count)| first_page(client, path, 2 * count)).collect();
    let pages: Vec<_> =
        futures::stream::iter(lists).buffer_unordered(LISTS_AT_ONCE).collect().await;
    pages.into_iter().flatten().flatten().collect()
}

async fn first_page(client: &Client, path: &str, limit: usize) -> Option<Vec<(String, Json)>> {
    let mut list: Json = client.get(&format!("{path}?limit={limit}")).await.ok()?;
    let objects = std::mem::take(list.get_mut("items")?.as_array_mut()?);
    let complete = |mut object: Json| {
        // Lists of built-in kinds omit these from their items.
        let fields = object.as_object_mut()?;
        fields.entry("apiVersion").or_insert(text(&list, "/apiVersion").into());
        fields.entry("kind").or_insert(text(&list, "/kind").strip_suffix("List")?.into());
        Some((format!("{path}/{}", escape(text(&object, "/metadata/name"))), object))
    };
    objects.into_iter().map(complete).collect()
}
