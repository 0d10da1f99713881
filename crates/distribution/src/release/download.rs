//! Downloads releases once to `$XDG_CACHE_HOME/k3sup-rs/PRODUCT/VERSION`. A file is never used
//! until its SHA-256 matches the release's checksum list.

use std::fmt::Write as _;
use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcetera::BaseStrategy;
use http::{StatusCode, Uri, header};
use k3sup_rs_core::digest::Sha256;
use k3sup_rs_http::root_cause;
use reqwest::{Client, Response};
use rustls::RootCertStore;
use tokio::time::timeout;

/// The timeout for connecting, and for each chunk of a response.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of redirects.
const REDIRECTS_MAX: usize = 5;

/// The pauses before a request is repeated that a gateway or an overloaded server has failed.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// The maximum size of a checksum list, in bytes.
const SUMS_BYTES_MAX: usize = 1024 * 1024;

/// A download error.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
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
fn http_error(url: &str, reason: impl ToString) -> DownloadError {
    DownloadError::Http { url: url.to_owned(), reason: reason.to_string() }
}

/// Downloads and caches the releases of one product.
pub struct ReleaseDownloader {
    client: Client,
    cache: PathBuf,
}

impl ReleaseDownloader {
    /// Creates a downloader that trusts the system's root certificates, which `SSL_CERT_FILE` can
    /// override.
    pub fn new(product: &str) -> Result<Self, DownloadError> {
        let (roots, errors) = k3sup_rs_http::system_roots();
        if roots.is_empty() {
            let mut reason = "the control node has no trusted root certificates".to_owned();
            for error in errors {
                let _ = write!(reason, "; {error}");
            }
            return Err(DownloadError::Setup(reason));
        }
        Self::with_roots(roots, Self::cache_dir(product)?)
    }

    /// Returns the directory that holds the downloaded releases of `product`.
    pub fn cache_dir(product: &str) -> Result<PathBuf, DownloadError> {
        let base = etcetera::choose_base_strategy().map_err(|error| {
            DownloadError::Setup(format!(
                "cannot find the home directory for the download cache: {error}"
            ))
        })?;
        Ok(base.cache_dir().join("k3sup-rs").join(product))
    }

    fn with_roots(roots: RootCertStore, cache: PathBuf) -> Result<Self, DownloadError> {
        let tls = k3sup_rs_http::tls_builder(roots)
            .map_err(|error| DownloadError::Setup(error.to_string()))?
            .with_no_client_auth();
        // Requests are few and far apart, so an idle connection would only go stale.
        let client = k3sup_rs_http::builder(tls)
            .http1_only()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(k3sup_rs_http::USER_AGENT)
            .pool_max_idle_per_host(0)
            .build()
            .map_err(|error| DownloadError::Setup(root_cause(&error)))?;
        Ok(Self { client, cache })
    }

    /// Resolves a channel to a version, which is the last path segment of its redirect target.
    pub async fn resolve_channel(&self, url: &str) -> Result<String, DownloadError> {
        let response = self.request(url).await?;
        let location = location(&response).ok_or_else(|| {
            http_error(
                url,
                format!("the channel does not redirect to a release ({})", response.status()),
            )
        })?;
        let version = location.rsplit('/').next().unwrap_or_default().replace("%2B", "+");
        if version.starts_with('v') && is_safe_version(&version) {
            return Ok(version);
        }
        Err(http_error(url, format!("the channel redirects to {location}, which is not a version")))
    }

    /// Returns the version that the file at `url` names.
    pub async fn read_version(&self, url: &str) -> Result<String, DownloadError> {
        let version = self.short_text(url).await?.trim().to_owned();
        let is_version = version.starts_with('v') && is_safe_version(&version);
        is_version.then_some(version).ok_or_else(|| http_error(url, "it names no version"))
    }

    async fn short_text(&self, url: &str) -> Result<String, DownloadError> {
        let mut response = self.follow_redirects(url).await?;
        let read = async {
            let mut bytes = Vec::new();
            while let Some(chunk) =
                response.chunk().await.map_err(|error| http_error(url, root_cause(&error)))?
            {
                if bytes.len() + chunk.len() > SUMS_BYTES_MAX {
                    return Err(http_error(url, "cannot read the response: length limit exceeded"));
                }
                bytes.extend_from_slice(&chunk);
            }
            Ok(bytes)
        };
        let bytes = timeout(STEP_TIMEOUT, read).await;
        let bytes = bytes.map_err(|_| http_error(url, "the request timed out"))??;
        Ok(String::from_utf8_lossy_owned(bytes))
    }

    /// Returns the path of a release file, downloading it unless it is cached. With `check`,
    /// nothing is downloaded, and `None` means that a real run would download it.
    pub async fn fetch_release_file(
        &self,
        version: &str,
        file: &str,
        url: &str,
        sums_url: &str,
        check: bool,
    ) -> Result<Option<PathBuf>, DownloadError> {
        if !is_safe_version(version) {
            return Err(DownloadError::Setup(format!("{version:?} is not a valid version")));
        }
        let path = self.cache.join(version).join(file);
        // A file gets its final name only after its checksum has been verified.
        if path.is_file() {
            return Ok(Some(path));
        }
        if check {
            return Ok(None);
        }
        let expected = self.checksum(sums_url, file).await?;
        self.store(url, expected, &path).await?;
        Ok(Some(path))
    }

    /// Returns the path of the file at `url` that has the checksum `sha256`, downloading it unless
    /// it is cached.
    pub async fn fetch_pinned(&self, url: &str, sha256: &str) -> Result<PathBuf, DownloadError> {
        // A new URL with the old checksum is a mistake, which the cache must not hide.
        let path =
            self.cache.join(hex::encode(Sha256::digest(format!("{sha256} {url}").as_bytes())));
        let cached = std::fs::File::open(&path).and_then(Sha256::of_all);
        if !cached.is_ok_and(|found| hex::encode(found).eq_ignore_ascii_case(sha256)) {
            self.store(url, sha256.to_owned(), &path).await?;
        }
        Ok(path)
    }

    /// Downloads `url` to `path`, if it has the `expected` SHA-256.
    async fn store(&self, url: &str, expected: String, path: &Path) -> Result<(), DownloadError> {
        let dir = k3sup_rs_core::fs::parent(path);
        let io_error = |path: &Path| {
            let path = path.to_owned();
            move |source| DownloadError::Io { path, source }
        };
        std::fs::create_dir_all(dir).map_err(io_error(dir))?;
        // The lab and `snapshot rehearse` run programs from the cache.
        let executable = Permissions::from_mode(0o700);
        let temp_file = tempfile::Builder::new().permissions(executable).tempfile_in(dir);
        let mut temp_file = temp_file.map_err(io_error(dir))?;
        let found = self.fetch(url, temp_file.as_file_mut(), path).await?;
        if !found.eq_ignore_ascii_case(&expected) {
            return Err(DownloadError::Checksum { url: url.to_owned(), found, expected });
        }
        temp_file.as_file().sync_all().map_err(io_error(path))?;
        temp_file.persist(path).map_err(|error| io_error(path)(error.error))?;
        Ok(())
    }

    /// Returns the SHA-256 of `file` from a list in `sha256sum` format, or from a file with only
    /// that checksum.
    pub async fn checksum(&self, url: &str, file: &str) -> Result<String, DownloadError> {
        let text = self.short_text(url).await?;
        let checksum_in_line = |line: &str| {
            let Some((sum, name)) = line.trim().split_once(char::is_whitespace) else {
                return (line.trim() == text.trim()).then(|| line.trim().to_owned());
            };
            (name.trim().trim_start_matches('*') == file).then(|| sum.to_owned())
        };
        text.lines()
            .find_map(checksum_in_line)
            .ok_or_else(|| http_error(url, format!("the checksum list has no entry for {file}")))
    }

    /// Downloads `url` into `file` and returns its SHA-256.
    async fn fetch(
        &self,
        url: &str,
        file: &mut std::fs::File,
        path: &Path,
    ) -> Result<String, DownloadError> {
        let mut response = self.follow_redirects(url).await?;
        let mut hasher = Sha256::default();
        loop {
            let chunk = timeout(STEP_TIMEOUT, response.chunk()).await;
            let chunk = chunk.map_err(|_| http_error(url, "the download stalled"))?;
            let Some(bytes) = chunk.map_err(|error| http_error(url, root_cause(&error)))? else {
                return Ok(hex::encode(hasher.finalize()));
            };
            hasher.update(&bytes);
            let result = file.write_all(&bytes);
            result.map_err(|source| DownloadError::Io { path: path.to_owned(), source })?;
        }
    }

    /// Requests `url` and follows redirects.
    async fn follow_redirects(&self, url: &str) -> Result<Response, DownloadError> {
        let mut current_url = url.to_owned();
        for _ in 0..=REDIRECTS_MAX {
            let mut response = self.request(&current_url).await?;
            for delay in RETRY_DELAYS {
                if matches!(response.status().as_u16(), 502..=504) {
                    tokio::time::sleep(delay).await;
                    response = self.request(&current_url).await?;
                }
            }
            match location(&response) {
                Some(next) => current_url = next,
                None if response.status() == StatusCode::OK => return Ok(response),
                None => {
                    return Err(http_error(
                        &current_url,
                        format!("the server responded with {}", response.status()),
                    ));
                }
            }
        }
        Err(http_error(url, "too many redirects"))
    }

    /// Sends one request. Every redirect target passes through here, so none can use plain HTTP.
    async fn request(&self, url: &str) -> Result<Response, DownloadError> {
        let uri: Uri = url.parse().map_err(|error| http_error(url, error))?;
        if uri.scheme_str() != Some("https") || uri.host().is_none() {
            return Err(http_error(url, "only https:// URLs are supported"));
        }
        timeout(STEP_TIMEOUT, self.client.get(url).send())
            .await
            .map_err(|_| http_error(url, "the request timed out"))?
            .map_err(|error| http_error(url, root_cause(&error)))
    }
}

/// Returns the target of a redirect, which may be given relative to the request.
fn location(response: &Response) -> Option<String> {
    if !response.status().is_redirection() {
        return None;
    }
    let target = response.headers().get(header::LOCATION)?.to_str().ok()?;
    Some(response.url().join(target).ok()?.into())
}

/// Returns whether a version is safe to use as a directory name and in a URL.
fn is_safe_version(version: &str) -> bool {
    !version.is_empty()
        && !version.contains("..")
        && version.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c))
}

#[cfg(test)]
#[path = "download_tests.rs"]
mod tests;
