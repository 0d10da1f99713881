//! Downloads K3s releases once to `$XDG_CACHE_HOME/k3sup-rs/k3s/VERSION`. A file is never used
//! until its SHA-256 matches the release's checksum list.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcetera::BaseStrategy;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k3sup_rs_core::digest::Sha256;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The timeout for connecting, and for each chunk of a response.
const STEP_TIME: Duration = Duration::from_secs(60);

/// The maximum number of redirects.
const REDIRECTS_MAX: usize = 5;

/// The maximum size of a checksum list, in bytes.
const SUMS_BYTES_MAX: usize = 1024 * 1024;

/// A download error.
#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    /// There are no trusted certificates, or there is no cache directory.
    #[error("{0}")]
    Setup(String),
    /// The request failed.
    #[error("{url}: {reason}")]
    Http {
        /// The requested URL.
        url: String,
        /// The reason that there was no response, or a description of the unexpected response.
        reason: String,
    },
    /// The checksum does not match the release's list.
    #[error("{url}: its SHA-256 is {found}, expected {expected}; the download was discarded")]
    Checksum {
        /// The downloaded URL.
        url: String,
        /// The actual checksum.
        found: String,
        /// The expected checksum.
        expected: String,
    },
    /// The download cannot be stored locally.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn failed(url: &str, reason: impl ToString) -> DownloadError {
    DownloadError::Http { url: url.to_owned(), reason: reason.to_string() }
}

/// Downloads and caches K3s releases.
pub(super) struct Downloads {
    tls: TlsConnector,
    cache: PathBuf,
}

impl Downloads {
    /// Creates a downloader that trusts the system's root certificates, which `SSL_CERT_FILE` can
    /// override.
    pub(super) fn new() -> Result<Self, DownloadError> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() {
            let mut why = "the control node has no trusted root certificates".to_owned();
            for error in found.errors {
                let _ = write!(why, "; {error}");
            }
            return Err(DownloadError::Setup(why));
        }
        let base = etcetera::choose_base_strategy()
            .map_err(|error| DownloadError::Setup(format!("no home directory: {error}")))?;
        Self::with(roots, base.cache_dir().join("k3sup-rs/k3s"))
    }

    fn with(roots: RootCertStore, cache: PathBuf) -> Result<Self, DownloadError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| DownloadError::Setup(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { tls: TlsConnector::from(Arc::new(config)), cache })
    }

    /// Resolves a channel to a version, which is the last path segment of its redirect target.
    pub(super) async fn channel(&self, url: &str) -> Result<String, DownloadError> {
        let answer = self.ask(url).await?;
        let location = location(&answer).ok_or_else(|| {
            failed(url, format!("the channel does not redirect to a release ({})", answer.status()))
        })?;
        let version = location.rsplit('/').next().unwrap_or_default().replace("%2B", "+");
        if version.starts_with('v') && is_plain(&version) {
            return Ok(version);
        }
        Err(failed(url, format!("the channel redirects to {location}, which is not a version")))
    }

    /// Returns the path of a release file, downloading it unless it is cached. With `check`,
    /// nothing is downloaded, and `None` means that a real run would download it.
    pub(super) async fn release(
        &self,
        version: &str,
        file: &str,
        url: &str,
        sums_url: &str,
        check: bool,
    ) -> Result<Option<PathBuf>, DownloadError> {
        if !is_plain(version) {
            return Err(DownloadError::Setup(format!("{version:?} is not a valid K3s version")));
        }
        let dir = self.cache.join(version);
        let path = dir.join(file);
        // A file gets its final name only after its checksum has been verified.
        if path.is_file() {
            return Ok(Some(path));
        }
        if check {
            return Ok(None);
        }
        let expected = self.checksum(sums_url, file).await?;
        let at = |path: &Path| {
            let path = path.to_owned();
            move |source| DownloadError::Io { path, source }
        };
        std::fs::create_dir_all(&dir).map_err(at(&dir))?;
        let mut part = tempfile::Builder::new().tempfile_in(&dir).map_err(at(&dir))?;
        let found = self.fetch(url, part.as_file_mut(), &path).await?;
        if !found.eq_ignore_ascii_case(&expected) {
            return Err(DownloadError::Checksum { url: url.to_owned(), found, expected });
        }
        part.as_file().sync_all().map_err(at(&path))?;
        part.persist(&path).map_err(|error| at(&path)(error.error))?;
        Ok(Some(path))
    }

    /// Returns the SHA-256 of `file` from a list in `sha256sum` format.
    async fn checksum(&self, url: &str, file: &str) -> Result<String, DownloadError> {
        let body =
            http_body_util::Limited::new(self.follow(url).await?.into_body(), SUMS_BYTES_MAX);
        let collected = timeout(STEP_TIME, body.collect()).await;
        let bytes = collected
            .map_err(|_| failed(url, "the request timed out"))?
            .map_err(|error| failed(url, error))?
            .to_bytes();
        let text = String::from_utf8_lossy(&bytes);
        let of_file = |line: &str| {
            let (sum, name) = line.split_once(char::is_whitespace)?;
            (name.trim().trim_start_matches('*') == file).then(|| sum.to_owned())
        };
        text.lines()
            .find_map(of_file)
            .ok_or_else(|| failed(url, format!("the checksum list has no entry for {file}")))
    }

    /// Downloads `url` into `file` and returns its SHA-256.
    async fn fetch(
        &self,
        url: &str,
        file: &mut std::fs::File,
        path: &Path,
    ) -> Result<String, DownloadError> {
        let mut body = self.follow(url).await?.into_body();
        let mut hasher = Sha256::default();
        loop {
            let frame = timeout(STEP_TIME, body.frame()).await;
            let Some(frame) = frame.map_err(|_| failed(url, "the download stalled"))? else {
                return Ok(hex::encode(hasher.finalize()));
            };
            let frame = frame.map_err(|error| failed(url, error))?;
            let Some(bytes) = frame.data_ref() else { continue };
            hasher.update(bytes);
            let written = file.write_all(bytes);
            written.map_err(|source| DownloadError::Io { path: path.to_owned(), source })?;
        }
    }

    /// Requests `url` and follows redirects.
    async fn follow(&self, url: &str) -> Result<Response<Incoming>, DownloadError> {
        let mut at = url.to_owned();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.ask(&at).await?;
            match location(&answer) {
                Some(next) => at = next,
                None if answer.status() == StatusCode::OK => return Ok(answer),
                None => {
                    return Err(failed(
                        &at,
                        format!("the server responded with {}", answer.status()),
                    ));
                }
            }
        }
        Err(failed(url, "too many redirects"))
    }

    async fn ask(&self, url: &str) -> Result<Response<Incoming>, DownloadError> {
        timeout(STEP_TIME, self.exchange(url))
            .await
            .map_err(|_| failed(url, "the request timed out"))?
    }

    async fn exchange(&self, url: &str) -> Result<Response<Incoming>, DownloadError> {
        let uri: Uri = url.parse().map_err(|error| failed(url, error))?;
        let (Some("https"), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(failed(url, "only https:// URLs are supported"));
        };
        let bare = host.trim_matches(['[', ']']).to_owned();
        let stream = TcpStream::connect((bare.as_str(), uri.port_u16().unwrap_or(443))).await;
        let stream = stream.map_err(|error| failed(url, error))?;
        let name = ServerName::try_from(bare).map_err(|error| failed(url, error))?;
        let stream = self.tls.connect(name, stream).await.map_err(|error| failed(url, error))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| failed(url, error))?;
        // The connection ends with the response body, which reports any error.
        tokio::spawn(connection);
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let request = Request::get(path)
            .header(header::HOST, uri.authority().map_or(host, |authority| authority.as_str()))
            .header(header::USER_AGENT, concat!("k3sup-rs/", env!("CARGO_PKG_VERSION")))
            .body(Empty::<Bytes>::new())
            .map_err(|error| failed(url, error))?;
        sender.send_request(request).await.map_err(|error| failed(url, error))
    }
}

/// Returns the target of a redirect.
fn location(answer: &Response<Incoming>) -> Option<String> {
    if !answer.status().is_redirection() {
        return None;
    }
    answer.headers().get(header::LOCATION)?.to_str().ok().map(str::to_owned)
}

/// Returns whether a version is safe to use as a directory name and in a URL.
fn is_plain(version: &str) -> bool {
    !version.is_empty()
        && !version.contains("..")
        && version.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c))
}

#[cfg(test)]
#[path = "download_tests.rs"]
mod tests;
