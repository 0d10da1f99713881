//! Reads many objects with one request per collection.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::text;
use crate::discovery::{Discovery, ObjectName};
use crate::{Client, escape};

/// The number of objects in a collection from which it is listed.
const OBJECTS_MIN: usize = 4;

const LISTS_AT_ONCE: usize = 4;

/// The number of requests for single objects that are sent together.
pub(super) const CONCURRENCY: usize = 16;

/// Returns the path and the contents of each of `names`, if it exists.
pub(super) async fn find_all(
    client: &Client,
    names: Vec<&ObjectName>,
) -> Result<Vec<Option<(String, Json)>>, ApiError> {
    let (mut discovery, mut paths) = (Discovery::new(client), Vec::new());
    for name in names {
        paths.push(discovery.path(name).await?);
    }
    let mut listed = prefetch(client, &paths).await;
    let mut reads = Vec::new();
    for path in paths {
        let known = path.as_ref().and_then(|path| listed.remove(path));
        reads.push(async move {
            let Some(path) = path else { return Ok(None) };
            let live = if known.is_some() { known } else { client.find(&path).await? };
            Ok(live.map(|live| (path, live)))
        });
    }
    futures::stream::iter(reads).buffered(CONCURRENCY).try_collect().await
}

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
