//! Typed requests on top of a transport.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use k3sup_rs_protocol::{API_WAIT_MS, ApiBody, ApiError, ApiRequest, ApiVerb};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

/// The interval at which objects are polled.
pub(crate) const POLL_INTERVAL: Duration = patience(Duration::from_millis(500));

/// The time that the API server or its controllers get to fail over.
pub(crate) const FAILOVER_TIME: Duration = patience(Duration::from_millis(API_WAIT_MS));

/// Returns `time`, except in this crate's tests, whose API never changes by itself.
pub(crate) const fn patience(time: Duration) -> Duration {
    if cfg!(test) { Duration::ZERO } else { time }
}

/// The number of objects per page of a list.
const PAGE_SIZE: usize = 200;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Escapes a path segment or the value of a query parameter.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The body of a response that does not end soon.
pub(crate) type Chunks = BoxStream<'static, Vec<u8>>;

/// Delivers requests to an API server.
pub trait Transport: Send + Sync {
    /// Returns the body of a successful response.
    fn send(&self, request: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>>;

    /// Like [`Self::send`], but also returns the API server's warnings, if the transport sees them.
    fn send_with_warnings(
        &self,
        request: ApiRequest,
    ) -> BoxFuture<'_, Result<(ApiBody, Vec<String>), ApiError>> {
        Box::pin(async move { Ok((self.send(request).await?, Vec::new())) })
    }

    /// Opens the watch at `path`, and yields its data as it arrives. Returns `None` if that is not possible.
    fn watch<'a>(&'a self, _path: &'a str) -> BoxFuture<'a, Option<Chunks>> {
        Box::pin(async { None })
    }
}

/// A client of the Kubernetes API.
pub struct Client(Box<dyn Transport>);

#[derive(Deserialize)]
struct Page<T> {
    #[serde(default)]
    metadata: PageMetadata,
    items: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
struct PageMetadata {
    #[serde(default, rename = "continue")]
    next: String,
    #[serde(default, rename = "resourceVersion")]
    version: String,
}

impl Client {
    /// Creates a client that uses `transport`.
    pub fn new(transport: impl Transport + 'static) -> Self {
        Self(Box::new(transport))
    }

    pub(crate) async fn send(&self, request: ApiRequest) -> Result<ApiBody, ApiError> {
        self.0.send(request).await
    }

    pub(crate) async fn watch(&self, path: &str) -> Option<Chunks> {
        Some(self.0.watch(path).await?.fuse().boxed())
    }

    /// Returns the response at `path` as text.
    pub async fn text(&self, path: &str) -> Result<String, ApiError> {
        let request = ApiRequest { verb: ApiVerb::Get, path: path.to_owned(), body: None };
        Ok(self.send(request).await?.0)
    }

    /// Returns the object at `path`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        parse(path, &self.text(path).await?)
    }

    /// Returns the object at `path`, or `None` if there is none.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ApiError> {
        match self.get(path).await {
            Err(error) if error.is("NotFound") => Ok(None),
            other => other.map(Some),
        }
    }

    /// Returns all objects of the collection at `path`, which may have a query.
    pub async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, ApiError> {
        Ok(self.list_with_version(path).await?.0)
    }

    /// Like [`Self::list`], but also returns the version from which a watch continues the list.
    pub(crate) async fn list_with_version<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<(Vec<T>, String), ApiError> {
        let first_page = with_query(path, &format!("limit={PAGE_SIZE}"));
        let (mut objects, mut path) = (Vec::new(), first_page.clone());
        loop {
            let page: Page<T> = self.get(&path).await?;
            objects.extend(page.items.unwrap_or_default());
            if page.metadata.next.is_empty() {
                return Ok((objects, page.metadata.version));
            }
            path = format!("{first_page}&continue={}", escape(&page.metadata.next));
        }
    }

    /// Like [`Self::list`], but an API that is switched off has no objects.
    pub(crate) async fn list_if_served<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Vec<T>, ApiError> {
        match self.list(path).await {
            Err(error) if error.is("NotFound") => Ok(Vec::new()),
            other => other,
        }
    }

    /// Sends `object` with `verb`, and returns the response.
    pub async fn write(&self, verb: ApiVerb, path: &str, object: &Json) -> Result<Json, ApiError> {
        let body = Some(ApiBody(object.to_string()));
        parse(path, &self.send(ApiRequest { verb, path: path.to_owned(), body }).await?.0)
    }

    /// Applies `object` on the server side, and returns the result and the API server's warnings.
    pub async fn apply(&self, path: &str, object: &Json) -> Result<(Json, Vec<String>), ApiError> {
        let body = json_as_yaml(&object.to_string());
        let request =
            ApiRequest { verb: ApiVerb::Apply, path: path.to_owned(), body: Some(ApiBody(body)) };
        let (response, warnings) = self.0.send_with_warnings(request).await?;
        Ok((parse(path, &response.0)?, warnings))
    }

    /// Deletes the object or collection at `path`. A missing object is not an error.
    pub async fn delete(&self, path: &str) -> Result<(), ApiError> {
        let request = ApiRequest { verb: ApiVerb::Delete, path: path.to_owned(), body: None };
        match self.send(request).await {
            Err(error) if !error.is("NotFound") => Err(error),
            _ => Ok(()),
        }
    }

    /// Changes the object at `path` with `edit`, starting over if someone else changes it first or
    /// the API is briefly unavailable. A missing object is not an error.
    pub async fn update(
        &self,
        path: &str,
        edit: impl Fn(&mut Json) + Sync,
    ) -> Result<(), ApiError> {
        retry(|| async {
            let Some(current) = self.find::<Json>(path).await? else { return Ok(()) };
            let mut edited = current.clone();
            edit(&mut edited);
            if edited == current {
                return Ok(());
            }
            self.write(ApiVerb::Update, path, &edited).await.map(drop)
        })
        .await
    }
}

/// Adds `parameters` to `path`, which may have a query already.
pub(crate) fn with_query(path: &str, parameters: &str) -> String {
    format!("{path}{}{parameters}", if path.contains('?') { '&' } else { '?' })
}

/// Escapes the characters that a program refuses or folds if it reads `json` as YAML.
pub(crate) fn json_as_yaml(json: &str) -> String {
    let mut body = String::new();
    for character in json.chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}' => {
                let _ = write!(body, "\\u{:04x}", u32::from(character));
            }
            _ => body.push(character),
        }
    }
    body
}

/// Returns whether the same request may succeed later.
pub(crate) fn is_transient(error: &ApiError) -> bool {
    let reasons = ["Conflict", "InternalError", "ServerTimeout", "ServiceUnavailable", "Timeout"];
    error.reason.as_deref().is_none_or(|reason| reasons.contains(&reason))
}

/// Returns whether the API server has failed, as opposed to judging the request. A webhook that is down is a verdict.
pub(crate) fn is_outage(error: &ApiError) -> bool {
    error.reason.is_none() || (is_transient(error) && !error.message.contains("webhook"))
}

/// Returns `None` if the cluster does not admit a probe. A policy may forbid that, but not the user's pods.
pub(crate) fn unless_denied<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if !is_outage(&error) => Ok(None),
        other => other.map(Some),
    }
}

/// Takes the result of a read that only adds detail to a failure. No decision may depend on it.
pub(crate) fn optional_detail<T: Default, E>(result: Result<T, E>) -> T {
    result.unwrap_or_default()
}

/// Repeats an idempotent `attempt` while it fails with a transient error, as it does during the
/// election that follows the restart of a server.
pub async fn retry<T, F>(attempt: impl Fn() -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let deadline = Instant::now() + FAILOVER_TIME;
    loop {
        match attempt().await {
            Err(error) if is_transient(&error) && Instant::now() < deadline => {}
            other => return other,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn parse<T: DeserializeOwned>(path: &str, text: &str) -> Result<T, ApiError> {
    // The parser's message may quote a Secret.
    serde_json::from_str(text).map_err(|error| {
        ApiError::other(format!("invalid response to {path} at column {}", error.column()))
    })
}
