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

pub(super) const LISTS_AT_ONCE: usize = 4;

/// The number of requests for single objects that are sent together.
pub(super) const CONCURRENCY: usize = 16;

/// An object of a kind that is served.
pub(super) struct Found {
    pub(super) path: String,
    pub(super) live: Option<Json>,
}

/// Looks for each of `names`.
pub(super) async fn find_all(
    discovery: &mut Discovery<'_>,
    client: &Client,
    names: Vec<&ObjectName>,
) -> Result<Vec<Option<Found>>, ApiError> {
    let mut paths = Vec::new();
    for name in names {
        paths.push(discovery.path(name).await?);
    }
    let (pages, mut reads) = (list_collections(client, &paths).await, Vec::new());
    for path in paths {
        let page = path.as_ref().and_then(|path| pages.get(path.rsplit_once('/')?.0));
        reads.push(async move {
            let Some(path) = path else { return Ok(None) };
            let live = match page {
                Some(page) if page.is_complete || page.objects.contains_key(&path) => {
                    page.objects.get(&path).cloned()
                }
                _ => client.find(&path).await?,
            };
            Ok(Some(Found { path, live }))
        });
    }
    futures::stream::iter(reads).buffered(CONCURRENCY).try_collect().await
}

/// The start of a collection.
struct Page {
    /// By their paths.
    objects: BTreeMap<String, Json>,
    is_complete: bool,
}

/// Lists the collections that hold several of `paths`. The objects of one that cannot be listed are read singly.
async fn list_collections(client: &Client, paths: &[Option<String>]) -> BTreeMap<String, Page> {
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
    pages.into_iter().flatten().collect()
}

async fn first_page(client: &Client, path: &str, limit: usize) -> Option<(String, Page)> {
    let mut list: Json = client.get(&format!("{path}?limit={limit}")).await.ok()?;
    let objects = std::mem::take(list.get_mut("items")?.as_array_mut()?);
    let complete = |mut object: Json| {
        // Lists of built-in kinds omit these from their items.
        let fields = object.as_object_mut()?;
        fields.entry("apiVersion").or_insert(text(&list, "/apiVersion").into());
        fields.entry("kind").or_insert(text(&list, "/kind").strip_suffix("List")?.into());
        Some((format!("{path}/{}", escape(text(&object, "/metadata/name"))), object))
    };
    let objects = objects.into_iter().map(complete).collect::<Option<_>>()?;
    Some((
        path.to_owned(),
        Page { objects, is_complete: text(&list, "/metadata/continue").is_empty() },
    ))
}
