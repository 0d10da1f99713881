//! Snapshots in S3: upload, list, download and delete.
//!
//! An object appears only when it is complete, so an interrupted upload leaves none. This module
//! changes no local file except the download target.

mod endpoint_url;
mod error;
mod http;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use error::S3Error;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use k3sup_rs_cluster::snapshots::SnapshotName;
use k3sup_rs_protocol::snapshots::SnapshotView;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    BackoffConfig, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig,
};

use crate::node::config::S3Config;

/// The name of the metadata folder next to the snapshots, as in K3s.
const METADATA: &str = ".metadata";

/// The size of each part of a multipart upload.
const PART_BYTES: usize = 8 * 1024 * 1024;

/// The number of parts that are uploaded concurrently.
const PARTS_AT_ONCE: usize = 2;

/// The timeout for aborting a multipart upload.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of retries after a transient failure.
const RETRIES: usize = 5;

/// The address of the cloud's instance metadata service.
const METADATA_SERVICE_URL: &str = "http://169.254.169.254";

/// A bucket, or a folder in one.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<AmazonS3>,
    folder: String,
    name: String,
    timeout: Duration,
    /// The metadata service that provides the instance's credentials, if no keys are configured.
    metadata_service_url: Option<String>,
}

impl Bucket {
    /// Opens a bucket without sending any request.
    ///
    /// # Errors
    /// Returns [`S3Error::Settings`] if the settings are invalid.
    pub fn open(config: &S3Config) -> Result<Self, S3Error> {
        Self::open_with_metadata_url(config, METADATA_SERVICE_URL)
    }

    fn open_with_metadata_url(config: &S3Config, metadata_url: &str) -> Result<Self, S3Error> {
        config.check().map_err(S3Error::Settings)?;
        let backoff = BackoffConfig {
            init_backoff: Duration::from_millis(200),
            max_backoff: Duration::from_secs(10),
            base: 2.0,
        };
        let retry = RetryConfig { backoff, max_retries: RETRIES, retry_timeout: config.timeout };
        let (endpoint, in_host) = endpoint_url::endpoint(config);
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&config.bucket)
            .with_region(&config.region)
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(in_host)
            // Google Cloud Storage has no bulk delete.
            .with_disable_bulk_delete(true)
            .with_retry(retry)
            .with_metadata_endpoint(metadata_url)
            .with_client_options(
                http::S3HttpConnector::options().with_allow_http(config.is_plain()),
            )
            .with_http_connector(http::S3HttpConnector::new(config)?);
        let has_keys = !config.access_key.is_empty();
        if has_keys {
            builder = builder
                .with_access_key_id(&config.access_key)
                .with_secret_access_key(config.secret_key.0.expose());
            if !config.session_token.0.is_empty() {
                builder = builder.with_token(config.session_token.0.expose());
            }
        }
        let store = builder.build().map_err(|error| S3Error::Settings(error.to_string()))?;
        Ok(Self {
            store: Arc::new(store),
            folder: clean_folder(&config.folder),
            name: config.bucket.clone(),
            timeout: config.timeout,
            metadata_service_url: (!has_keys).then(|| metadata_url.to_owned()),
        })
    }

    /// Returns `s3://bucket/folder/name`.
    pub fn location(&self, name: &str) -> String {
        format!("s3://{}/{}", self.name, self.key(name))
    }

    fn key(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.folder))
    }

    fn metadata_key(&self, name: &str) -> Path {
        self.key(&format!("{METADATA}/{name}"))
    }

    fn folder_url(&self) -> String {
        format!("s3://{}/{}", self.name, self.folder)
    }

    /// Uploads a file with its metadata, then verifies the object's size.
    ///
    /// # Errors
    /// On failure, the object is missing or does not match the file. The local file is unchanged.
    pub async fn upload(&self, file: &FilePath, view: &SnapshotView) -> Result<(), S3Error> {
        // Kept outside the future, which is dropped on timeout, so that the upload can be aborted:
        // orphaned parts cost money.
        let mut parts = None;
        let result =
            self.with_timeout("store the snapshot", self.send(file, view, &mut parts)).await;
        if let (Err(_), Some(mut parts)) = (&result, parts) {
            let aborted = tokio::time::timeout(ABORT_TIMEOUT, parts.abort()).await;
            if !matches!(aborted, Ok(Ok(()))) {
                tracing::warn!(
                    "uploaded parts of {} may remain in {}",
                    view.name,
                    self.folder_url()
                );
            }
        }
        result
    }

    async fn send(
        &self,
        file: &FilePath,
        view: &SnapshotView,
        parts: &mut Option<Box<dyn MultipartUpload>>,
    ) -> Result<(), S3Error> {
        let metadata_json = serde_json::to_vec(view).map_err(io::Error::other)?;
        let store_error = |error| self.bucket_error("store", &error);
        let key = self.key(&view.name);
        let mut file = File::open(file)?;
        // This precedes the request that makes the snapshot appear, because only the metadata names its cluster.
        let metadata_key = self.metadata_key(&view.name);
        let store_metadata = async { self.store.put(&metadata_key, metadata_json.into()).await };
        if view.bytes <= PART_BYTES as u64 {
            let mut content = Vec::new();
            file.take(view.bytes + 1).read_to_end(&mut content)?;
            store_metadata.await.map_err(store_error)?;
            self.store.put(&key, PutPayload::from(content)).await.map_err(store_error)?;
        } else {
            let upload = parts.insert(self.store.put_multipart(&key).await.map_err(store_error)?);
            let mut sending = FuturesUnordered::new();
            loop {
                let (part, returned_file) = read_part(file).await?;
                file = returned_file;
                if part.is_empty() {
                    break;
                }
                if sending.len() == PARTS_AT_ONCE {
                    sending.try_next().await.map_err(store_error)?;
                }
                sending.push(upload.put_part(PutPayload::from(part)));
            }
            sending.try_collect::<()>().await.map_err(store_error)?;
            store_metadata.await.map_err(store_error)?;
            upload.complete().await.map_err(store_error)?;
            *parts = None;
        }
        let object_meta = self.store.head(&key).await.map_err(store_error)?;
        if object_meta.size != view.bytes {
            let reason =
                format!("the uploaded object has {} of {} bytes", object_meta.size, view.bytes);
            return Err(S3Error::Failed { action: "store", place: self.folder_url(), reason });
        }
        Ok(())
    }

    /// Lists the snapshots, sorted by name.
    ///
    /// # Errors
    /// Fails if the bucket cannot be listed.
    pub async fn list(&self) -> Result<Vec<SnapshotView>, S3Error> {
        let operation = async {
            let folder = (!self.folder.is_empty()).then(|| Path::from(self.folder.as_str()));
            let listed = self.store.list_with_delimiter(folder.as_ref()).await;
            let listed = listed.map_err(|error| self.bucket_error("list", &error))?;
            let snapshots = listed.objects.into_iter().filter_map(|object| {
                let name = object.location.filename()?.to_owned();
                let parsed = SnapshotName::parse(&name)?;
                Some(SnapshotView {
                    location: self.location(&name),
                    bytes: object.size,
                    created_unix_s: parsed.unix_s,
                    compressed: parsed.compressed,
                    name,
                    ..SnapshotView::default()
                })
            });
            let views = futures::stream::iter(snapshots).map(|view| self.with_metadata(view));
            let views = views.buffered(8).try_filter_map(async |view| Ok(view)).try_collect().await;
            let mut views: Vec<SnapshotView> =
                views.map_err(|error| self.bucket_error("list", &error))?;
            views.sort_by(|one, other| one.name.cmp(&other.name));
            Ok(views)
        };
        self.with_timeout("list snapshots", operation).await
    }

    /// Returns only the names of the snapshots, which avoids one request per snapshot.
    ///
    /// # Errors
    /// Fails if S3 is unreachable or rejects the request.
    pub async fn names(&self) -> Result<Vec<SnapshotName>, S3Error> {
        let operation = async {
            let folder = (!self.folder.is_empty()).then(|| Path::from(self.folder.as_str()));
            let listed = self.store.list_with_delimiter(folder.as_ref()).await;
            let objects = listed.map_err(|error| self.bucket_error("list", &error))?.objects;
            Ok(objects
                .iter()
                .filter_map(|object| SnapshotName::parse(object.location.filename()?))
                .collect())
        };
        self.with_timeout("list snapshots", operation).await
    }

    /// Adds the metadata that was stored with the snapshot. Returns `None` if it was removed since the listing.
    async fn with_metadata(
        &self,
        mut view: SnapshotView,
    ) -> object_store::Result<Option<SnapshotView>> {
        let key = self.metadata_key(&view.name);
        match async { self.store.get(&key).await?.bytes().await }.await {
            Ok(bytes) => {
                let metadata = serde_json::from_slice(&bytes).ok();
                if let Some(metadata) = metadata.filter(|it| view.matches_record(it)) {
                    view.complete(metadata);
                }
            }
            Err(object_store::Error::NotFound { .. }) => {
                let object = self.store.head(&self.key(&view.name)).await;
                if matches!(object, Err(object_store::Error::NotFound { .. })) {
                    return Ok(None);
                }
            }
            // Keys that may only write and list are enough for backups.
            Err(object_store::Error::PermissionDenied { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(Some(view))
    }

    /// Downloads a snapshot into `file`, which must not exist and is created with a private mode.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or the download is incomplete. No new file is left behind.
    pub async fn download(&self, name: &str, file: &FilePath) -> Result<(), S3Error> {
        let operation = async {
            let response = self.store.get(&self.key(name)).await;
            let response = response.map_err(|error| self.classify_error("fetch", name, &error))?;
            let expected = response.meta.size;
            let mut stream = response.into_stream();
            let mut out = k3sup_rs_core::fs::create_private_file(file)?;
            let mut written = 0;
            while let Some(chunk) =
                stream.try_next().await.map_err(|error| self.bucket_error("fetch", &error))?
            {
                written += chunk.len() as u64;
                out.write_all(&chunk)?;
            }
            out.sync_all()?;
            if written != expected {
                let reason = format!("received {written} of {expected} bytes");
                return Err(S3Error::Failed { action: "fetch", place: self.folder_url(), reason });
            }
            Ok(())
        };
        let fetched = self.with_timeout("deliver the snapshot", operation).await;
        // Do not delete a file that already existed.
        let existed = matches!(&fetched, Err(S3Error::File(error))
            if error.kind() == io::ErrorKind::AlreadyExists);
        if fetched.is_err() && !existed {
            let _ = std::fs::remove_file(file);
        }
        fetched
    }

    /// Deletes a snapshot and its metadata. A missing snapshot is not an error.
    ///
    /// # Errors
    /// On failure, the snapshot may still exist.
    pub async fn remove(&self, name: &str) -> Result<(), S3Error> {
        let operation = async {
            for key in [self.key(name), self.metadata_key(name)] {
                match self.store.delete(&key).await {
                    Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(self.bucket_error("remove", &error)),
                }
            }
            Ok(())
        };
        self.with_timeout("remove the snapshot", operation).await
    }

    /// Returns the small object `name` among the metadata, if it exists.
    pub async fn read_marker(&self, name: &str) -> Result<Option<String>, S3Error> {
        let key = self.metadata_key(name);
        let operation = async {
            match async { self.store.get(&key).await?.bytes().await }.await {
                Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(self.bucket_error("read", &error)),
            }
        };
        self.with_timeout("deliver an object", operation).await
    }

    /// Stores such an object. [`Self::remove`] deletes it.
    pub async fn write_marker(&self, name: &str, text: &str) -> Result<(), S3Error> {
        let key = self.metadata_key(name);
        let operation = async {
            let result = self.store.put(&key, text.to_owned().into()).await;
            result.map(drop).map_err(|error| self.bucket_error("store", &error))
        };
        self.with_timeout("store an object", operation).await
    }

    async fn with_timeout<T>(
        &self,
        action: &'static str,
        operation: impl Future<Output = Result<T, S3Error>>,
    ) -> Result<T, S3Error> {
        let seconds = self.timeout.as_secs();
        tokio::time::timeout(self.timeout, operation)
            .await
            .map_err(|_| S3Error::Timeout { action, seconds })?
    }

    fn bucket_error(&self, action: &'static str, error: &object_store::Error) -> S3Error {
        self.classify_error(action, "such bucket", error)
    }

    fn classify_error(
        &self,
        action: &'static str,
        subject: &str,
        error: &object_store::Error,
    ) -> S3Error {
        let reason = k3sup_rs_core::error::chain(error);
        if self
            .metadata_service_url
            .as_ref()
            .is_some_and(|metadata_url| reason.contains(metadata_url))
        {
            let explanation =
                "no access-key is set, and the instance metadata service provides none";
            return S3Error::Settings(format!("{explanation}: {reason}"));
        }
        S3Error::classify(action, subject, self.folder_url(), error)
    }
}

/// Resolves `.` and `..` as K3s does. Earlier releases stored them as `%2E`, and that spelling still
/// leads to their snapshots, because the client encodes the dots again.
fn clean_folder(folder: &str) -> String {
    let mut parts = Vec::new();
    for part in folder.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            "%2E" => parts.push("."),
            "%2E%2E" => parts.push(".."),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Reads the next part of a file, and returns it along with the file.
async fn read_part(mut file: File) -> io::Result<(Bytes, File)> {
    let read = tokio::task::spawn_blocking(move || {
        let mut part = Vec::with_capacity(PART_BYTES);
        io::Read::by_ref(&mut file).take(PART_BYTES as u64).read_to_end(&mut part)?;
        Ok((Bytes::from(part), file))
    });
    read.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn dots_in_a_folder_are_resolved_and_the_former_place_stays_reachable() {
        let stored = |folder| Path::from(clean_folder(folder)).to_string();
        assert_eq!(["./dot", "/a/../dot/.", "%2E/dot"].map(stored), ["dot", "dot", "%2E/dot"]);
    }

    #[tokio::test]
    async fn metadata_service_bypasses_the_proxy() {
        let cloud = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = |listener: &TcpListener| format!("http://{}", listener.local_addr().unwrap());
        let (endpoint, proxy) = (url(&silent), url(&silent));
        let config = S3Config { endpoint, proxy, bucket: "bucket".into(), ..S3Config::default() };
        let bucket = Bucket::open_with_metadata_url(&config, &url(&cloud)).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = cloud.accept().await {
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                stream
                    .write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n")
                    .await
                    .unwrap();
            }
        });
        let error = bucket.list().await.unwrap_err().to_string();
        assert!(
            error.contains("no access-key is set") && error.contains("404 Not Found"),
            "{error}"
        );
    }
}
