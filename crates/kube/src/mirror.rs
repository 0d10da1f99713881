//! Keeps a copy of a collection current, for the controllers of the built-in node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use k3sup_rs_protocol::ApiError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::Client;
use crate::client::{Chunks, patience, with_query};

/// The length of one watch. A server that has lost its power closes no connection, so only a watch
/// that fails to end shows its silence.
const WATCH_TIME: Duration = Duration::from_secs(10);

/// The time by which a watch may end late.
const WATCH_GRACE: Duration = Duration::from_secs(3);

const RETRY_DELAY: Duration = patience(Duration::from_millis(500));

/// The identity of an object within its collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(default)]
pub struct Key {
    /// The namespace; empty for an object of the whole cluster.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl Key {
    /// Returns the key of an object of the whole cluster.
    pub fn global(name: &str) -> Self {
        Self { namespace: String::new(), name: name.to_owned() }
    }
}

/// The objects of a collection.
pub type Objects<T> = BTreeMap<Key, T>;

/// A copy of a collection. `T` has only the fields that matter, so that other changes wake nobody.
pub struct Mirror<'a, T> {
    objects: Option<Objects<T>>,
    error: Option<ApiError>,
    updates: BoxStream<'a, Update<T>>,
}

enum Update<T> {
    Listed(Result<Objects<T>, ApiError>),
    Put(Key, T),
    Deleted(Key),
}

impl<'a, T: DeserializeOwned + PartialEq + Send + 'a> Mirror<'a, T> {
    /// Follows the collection at `path`, which may have a query. Only the other methods make progress.
    pub fn new(client: &'a Client, path: &str) -> Self {
        let source = Source { client, path: path.to_owned(), version: None, watch: None };
        let updates = stream::unfold((source, false), |(mut source, has_listed)| async move {
            Some((source.next(has_listed).await, (source, true)))
        });
        Self { objects: None, error: None, updates: updates.boxed() }
    }

    /// Returns the last known objects, or `None` if they have never been listed.
    pub fn objects(&self) -> Option<&Objects<T>> {
        self.objects.as_ref()
    }

    /// Catches up, and returns the objects unless they may be outdated.
    pub fn current(&mut self) -> Option<&Objects<T>> {
        self.catch_up();
        self.objects.as_ref().filter(|_| self.error.is_none())
    }

    /// Returns the reason why the objects may be outdated.
    pub fn error(&self) -> Option<&ApiError> {
        self.error.as_ref()
    }

    /// Waits until the objects or the error have changed. Cancelling this loses nothing.
    pub async fn changed(&mut self) {
        while let Some(update) = self.updates.next().await {
            if self.apply(update) {
                return self.catch_up();
            }
        }
    }

    /// Applies the changes that have already arrived.
    pub fn catch_up(&mut self) {
        while let Some(Some(update)) = self.updates.next().now_or_never() {
            self.apply(update);
        }
    }

    /// Returns whether `update` makes a difference.
    fn apply(&mut self, update: Update<T>) -> bool {
        match update {
            Update::Listed(Ok(objects)) => {
                (self.objects, self.error) = (Some(objects), None);
                true
            }
            Update::Listed(Err(error)) => self.error.replace(error.clone()) != Some(error),
            Update::Put(key, object) => {
                let objects = self.objects.get_or_insert_default();
                let differs = objects.get(&key) != Some(&object);
                objects.insert(key, object);
                differs
            }
            Update::Deleted(key) => self.objects.get_or_insert_default().remove(&key).is_some(),
        }
    }
}

/// Lists a collection, watches it from there, and starts over after any failure.
struct Source<'a> {
    client: &'a Client,
    path: String,
    /// The version up to which all changes are known.
    version: Option<String>,
    watch: Option<OpenWatch>,
}

struct OpenWatch {
    chunks: Chunks,
    /// What has arrived of the next events.
    unread: Vec<u8>,
    ends_at: Instant,
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

#[derive(Deserialize)]
struct Head<T> {
    metadata: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    resource_version: String,
}

impl Source<'_> {
    async fn next<T: DeserializeOwned>(&mut self, has_listed: bool) -> Update<T> {
        while self.version.is_some() {
            let line = self.next_line().await;
            if let Some(update) = line.and_then(|line| self.read_event(&line)) {
                return update;
            }
        }
        self.watch = None;
        if has_listed {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Update::Listed(self.list().await)
    }

    async fn list<T: DeserializeOwned>(&mut self) -> Result<Objects<T>, ApiError> {
        let (items, version) = self.client.list_with_version::<Keyed<T>>(&self.path).await?;
        self.version = Some(version);
        Ok(items.into_iter().map(|Keyed(key, object)| (key, object)).collect())
    }

    /// Returns the next event, or `None` at the end of a watch.
    async fn next_line(&mut self) -> Option<Vec<u8>> {
        let version = self.version.take()?;
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => self.open(&version).await?,
        };
        let line = loop {
            if let Some(end) = watch.unread.iter().position(|byte| *byte == b'\n') {
                break Some(watch.unread.drain(..=end).collect());
            }
            match tokio::time::timeout_at(watch.ends_at + WATCH_GRACE, watch.chunks.next()).await {
                Ok(Some(chunk)) => watch.unread.extend(chunk),
                _ => break None,
            }
        };
        if line.is_some() {
            self.watch = Some(watch);
        } else if Instant::now() + WATCH_GRACE < watch.ends_at {
            // A server that is stopping ends each watch at once.
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.version = Some(version);
        line
    }

    async fn open(&mut self, version: &str) -> Option<OpenWatch> {
        let query = format!(
            "watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={version}",
            WATCH_TIME.as_secs()
        );
        let chunks = self.client.watch(&with_query(&self.path, &query)).await?;
        Some(OpenWatch { chunks, unread: Vec::new(), ends_at: Instant::now() + WATCH_TIME })
    }

    /// An error, such as an expired version, has no version, and so leads to a new list.
    fn read_event<T: DeserializeOwned>(&mut self, line: &[u8]) -> Option<Update<T>> {
        self.version = None;
        let Event { kind, object } = serde_json::from_slice(line).ok()?;
        let head: Head<Version> = serde_json::from_str(object.get()).ok()?;
        let update = match (kind, serde_json::from_str(object.get())) {
            ("BOOKMARK", _) => None,
            ("DELETED", Ok(Keyed(key, _))) => Some(Update::Deleted(key)),
            ("ADDED" | "MODIFIED", Ok(Keyed(key, object))) => Some(Update::Put(key, object)),
            _ => return None,
        };
        self.version = Some(head.metadata.resource_version);
        update
    }
}

struct Keyed<T>(Key, T);

impl<'de, T: DeserializeOwned> Deserialize<'de> for Keyed<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <&RawValue>::deserialize(deserializer)?.get();
        let head: Head<Key> = serde_json::from_str(text).map_err(serde::de::Error::custom)?;
        Ok(Self(head.metadata, serde_json::from_str(text).map_err(serde::de::Error::custom)?))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::future::BoxFuture;
    use k3sup_rs_protocol::{ApiBody, ApiRequest};
    use parking_lot::Mutex;
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::Transport;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Colour {
        colour: String,
    }

    /// The expected requests in their order, each with a part of its path and its response.
    struct Script(Mutex<VecDeque<(&'static str, Option<String>)>>);

    impl Script {
        async fn respond(&self, path: &str) -> Option<String> {
            // The mirror's user sees each response before the next one.
            tokio::task::yield_now().await;
            let (expected, response) = self.0.lock().pop_front().unwrap();
            assert!(path.ends_with(expected), "{path}");
            response
        }
    }

    impl Transport for Script {
        fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
            Box::pin(async move {
                self.respond(&request.path).await.map(ApiBody).ok_or(ApiError::other("down"))
            })
        }

        fn watch<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Option<Chunks>> {
            Box::pin(async move {
                let body = self.respond(path).await?;
                Some(stream::iter(Vec::from_iter(body.as_bytes().chunks(7).map(Vec::from))).boxed())
            })
        }
    }

    fn object(name: &str, version: &str, colour: &str) -> Json {
        json!({ "metadata": { "name": name, "resourceVersion": version }, "colour": colour })
    }

    fn list(version: &str, items: &[Json]) -> String {
        json!({ "metadata": { "resourceVersion": version }, "items": items }).to_string()
    }

    fn events(all: &[(&str, Json)]) -> String {
        let line = |(kind, object): &(&str, Json)| json!({ "type": kind, "object": object });
        all.iter().map(|event| line(event).to_string() + "\n").collect()
    }

    async fn next_state(mirror: &mut Mirror<'_, Colour>) -> String {
        mirror.changed().await;
        let objects = mirror.objects().into_iter().flatten();
        let words = objects.map(|(key, object)| format!("{}={}", key.name, object.colour));
        words.chain(mirror.error().map(ToString::to_string)).collect::<Vec<_>>().join(" ")
    }

    #[tokio::test]
    async fn a_mirror_follows_events_and_keeps_its_objects_until_it_can_list_them_again() {
        let bookmark = json!({ "metadata": { "resourceVersion": "5" } });
        let expired = json!({ "kind": "Status", "metadata": {}, "code": 410 });
        let script = [
            ("limit=200", Some(list("1", &[object("a", "1", "red")]))),
            ("Version=1", Some(events(&[("MODIFIED", object("a", "2", "red"))]))),
            ("Version=2", Some(events(&[("ADDED", object("b", "3", "blue"))]))),
            (
                "Version=3",
                Some(events(&[("DELETED", object("a", "4", "red")), ("BOOKMARK", bookmark)])),
            ),
            ("Version=5", Some(events(&[("ERROR", expired)]))),
            ("limit=200", None),
            ("limit=200", Some(list("9", &[object("c", "8", "green")]))),
        ];
        let client = Client::new(Script(Mutex::new(script.into())));
        let mut mirror = Mirror::new(&client, "/colours");
        for expected in ["a=red", "a=red b=blue", "b=blue", "b=blue down", "c=green"] {
            assert_eq!(next_state(&mut mirror).await, expected);
        }
    }
}
