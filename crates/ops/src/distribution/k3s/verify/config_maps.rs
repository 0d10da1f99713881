//! Writes the drill's keys as `ConfigMap`s in a namespace of their own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http::Method;
use serde_json::{Value as Json, json};

use crate::distribution::verify::StoreClient;
use crate::kube_api::{Api, TRY};

/// The namespace of the drills' objects.
pub(super) const NAMESPACE: &str = "k3sup-verify";

/// How long the looks at the end may take, each.
const LOOK: Duration = Duration::from_secs(60);

/// Before something is asked again.
const PAUSE: Duration = Duration::from_millis(500);

/// How long an earlier drill's namespace may take to go: K3s empties it first.
const GOING: Duration = Duration::from_secs(180);

/// Objects in one answer.
const PAGE: usize = 500;

/// A client of one API server or load balancer.
pub(super) struct ConfigMaps(pub(super) Api);

#[async_trait]
impl StoreClient for ConfigMaps {
    fn write_interval(&self) -> Duration {
        // An object costs an API server more than a key costs a store.
        Duration::from_millis(50)
    }

    /// Creates the object `key`, whose data is its name. Nobody else creates one of that name: when it is there already,
    /// an earlier try had come through, and only its answer was lost.
    async fn put(&self, key: &str) -> bool {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": key },
            "data": { "key": key },
        });
        match self.0.ask(Method::POST, &objects(), Some(&object), TRY).await {
            Ok((201, _)) => true,
            Ok((409, said)) => said.get("reason") == Some(&"AlreadyExists".into()),
            _ => false,
        }
    }

    /// All objects of drills with their data, from what a majority of the members has.
    async fn all(&self) -> Result<BTreeMap<String, String>, String> {
        let mut found = BTreeMap::new();
        let mut after = String::new();
        loop {
            let path = format!("{}?limit={PAGE}{after}", objects());
            let page = match self.insist(Method::GET, &path).await? {
                (200, page) => page,
                (status, said) => return Err(refused(status, &said)),
            };
            for item in page.get("items").and_then(Json::as_array).into_iter().flatten() {
                let text = |path: &str| item.pointer(path).and_then(Json::as_str);
                let name = text("/metadata/name").unwrap_or_default().to_owned();
                found.insert(name, text("/data/key").unwrap_or_default().to_owned());
            }
            match page.pointer("/metadata/continue").and_then(Json::as_str) {
                // It is base64 for URLs.
                Some(token) if !token.is_empty() => after = format!("&continue={token}"),
                _ => return Ok(found),
            }
        }
    }

    /// Deletes the namespace. K3s then deletes what is in it.
    async fn clear(&self) -> Result<(), String> {
        match self.insist(Method::DELETE, &namespace()).await? {
            (200 | 202 | 404 | 409, _) => Ok(()),
            (status, said) => Err(refused(status, &said)),
        }
    }
}

impl ConfigMaps {
    /// Makes the namespace, or takes the one that is there. `false`: that one is being deleted.
    async fn make_namespace(&self) -> Result<bool, String> {
        let object =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
        match self.0.ask(Method::POST, "/api/v1/namespaces", Some(&object), TRY).await? {
            (201, _) => return Ok(true),
            (409, _) => {}
            (status, said) => return Err(refused(status, &said)),
        }
        match self.0.ask(Method::GET, &namespace(), None, TRY).await? {
            (200, known) => Ok(known.pointer("/status/phase") == Some(&"Active".into())),
            (404, _) => Ok(false),
            (status, said) => Err(refused(status, &said)),
        }
    }

    /// As [`Api::ask`], again and again while the server itself fails: one that leads a moment ago may be gone.
    async fn insist(&self, method: Method, path: &str) -> Result<(u16, Json), String> {
        let end = Instant::now() + LOOK;
        loop {
            let why = match self.0.ask(method.clone(), path, None, LOOK).await {
                Ok((status, said)) if status < 500 && status != 429 => return Ok((status, said)),
                Ok((status, said)) => refused(status, &said),
                Err(why) => why,
            };
            if Instant::now() > end {
                return Err(why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Makes the namespace of the drills' objects through any of `servers`. One that a killed drill left is taken as it is;
/// one that is being deleted is waited for.
pub(super) async fn prepare(servers: &[ConfigMaps]) -> Result<(), String> {
    let end = Instant::now() + GOING;
    loop {
        let (mut goes, mut reasons) = (false, Vec::new());
        for server in servers {
            match server.make_namespace().await {
                Ok(true) => return Ok(()),
                Ok(false) => goes = true,
                Err(why) => reasons.push(format!("{}: {why}", server.0.url)),
            }
        }
        if !goes {
            return Err(reasons.join("\n"));
        }
        if Instant::now() > end {
            return Err(format!("the namespace {NAMESPACE} of an earlier drill does not go"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn namespace() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}")
}

fn objects() -> String {
    format!("{}/configmaps", namespace())
}

fn refused(status: u16, said: &Json) -> String {
    let message = said.get("message").and_then(Json::as_str).unwrap_or("no reason is given");
    format!("the API server answers {status}: {message}")
}
