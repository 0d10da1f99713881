//! The HTTP transport for S3: it uses this program's TLS and the configured proxy, adds a digest to
//! each upload, and times out on unresponsive connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use k3sup_rs_core::pki::tls;
use k3sup_rs_core::pki::tls::TrustRoots;
use md5::{Digest as _, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};

use super::S3Error;
use crate::node::config::S3Config;

/// The timeout for connecting to S3.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for connecting to the cloud's instance metadata service, which is either nearby or
/// absent.
const METADATA_SERVICE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a response to start after the request was sent, so that a dead connection is
/// detected and retried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest assumed upload rate, from which the extra time for a request body is derived.
const SLOWEST_BYTES_PER_SECOND: u64 = 64 * 1024;

/// The header in which S3 reports a bucket's region.
const REGION: &str = "x-amz-bucket-region";

/// Connects to S3, and to the instance metadata service that provides credentials.
#[derive(Debug)]
pub(super) struct S3HttpConnector {
    bucket: S3Transport,
    metadata_service: S3Transport,
}

impl S3HttpConnector {
    /// Creates the connector.
    ///
    /// # Errors
    /// Fails if the TLS or proxy settings are invalid.
    pub(super) fn new(config: &S3Config) -> Result<Self, S3Error> {
        let settings_error =
            |error: reqwest::Error| S3Error::Settings(k3sup_rs_core::error::chain(&error));
        let tls = tls(config)?;
        let mut bucket = k3sup_rs_http::builder(tls.clone())
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(RESPONSE_TIMEOUT / 2);
        #[cfg(target_os = "linux")]
        {
            // Fail a connection whose data goes unacknowledged, so that the request is retried on
            // another.
            bucket = bucket.tcp_user_timeout(RESPONSE_TIMEOUT);
        }
        // As in K3s, the proxy defaults to the environment's. A loopback endpoint bypasses it.
        if config.proxy == "none"
            || (config.proxy.is_empty() && is_loopback_endpoint(&config.endpoint))
        {
            bucket = bucket.no_proxy();
        } else if !config.proxy.is_empty() {
            bucket = bucket
                .no_proxy()
                .proxy(reqwest::Proxy::all(&config.proxy).map_err(settings_error)?);
        }
        let metadata_client =
            k3sup_rs_http::builder(tls).connect_timeout(METADATA_SERVICE_TIMEOUT).no_proxy();
        let transport = |http: reqwest::ClientBuilder, response_timeout: Duration| {
            let region = config.region.clone();
            http.build()
                .map(|http| S3Transport { http, response_timeout, region })
                .map_err(settings_error)
        };
        // Leave time for retries.
        let response_timeout = RESPONSE_TIMEOUT.min(config.timeout / 4);
        Ok(Self {
            bucket: transport(bucket, response_timeout)?,
            metadata_service: transport(metadata_client, METADATA_SERVICE_TIMEOUT)?,
        })
    }

    /// Returns the options that [`HttpConnector::connect`] receives for S3 requests. The connect
    /// timeout distinguishes them from metadata service requests.
    pub(super) fn options() -> ClientOptions {
        ClientOptions::new().with_connect_timeout(CONNECT_TIMEOUT)
    }
}

impl HttpConnector for S3HttpConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect_timeout =
            |options: &ClientOptions| options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let is_bucket = connect_timeout(options) == connect_timeout(&Self::options());
        Ok(HttpClient::new(if is_bucket {
            self.bucket.clone()
        } else {
            self.metadata_service.clone()
        }))
    }
}

/// An HTTP client for one destination, with its response timeout.
#[derive(Clone, Debug)]
struct S3Transport {
    http: reqwest::Client,
    response_timeout: Duration,
    region: String,
}

impl HttpService for S3Transport {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.send(request))
    }
}

impl S3Transport {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        if request.method() == Method::PUT && bytes > 0 {
            // A bucket with Object Lock requires a checksum. MD5 is the one that all services
            // support; Backblaze rejects Amazon's newer headers.
            let digest = digest(request.body().clone()).await?;
            request.headers_mut().insert("content-md5", digest);
        }
        // Completing a multipart upload may take minutes and must not be started twice.
        let skips_timeout = request.method() == Method::POST;
        let response = self.http.call(request);
        let response = if skips_timeout {
            response.await?
        } else {
            let limit =
                self.response_timeout + Duration::from_secs(bytes / SLOWEST_BYTES_PER_SECOND);
            tokio::time::timeout(limit, response).await.map_err(|_| timeout_error(limit))??
        };
        self.check_region(response)
    }

    /// Reports a bucket in another region clearly. Amazon gives the region in a header, but its
    /// error message is obscure.
    fn check_region(&self, response: HttpResponse) -> Result<HttpResponse, HttpError> {
        let status = response.status();
        let bucket_region = response.headers().get(REGION).and_then(|region| region.to_str().ok());
        match bucket_region {
            Some(bucket_region)
                if bucket_region != self.region
                    && (status.is_redirection() || status == StatusCode::BAD_REQUEST) =>
            {
                let reason = format!(
                    "the bucket is in the region {bucket_region}, not in {} (etcd-s3-region)",
                    self.region
                );
                Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(reason)))
            }
            _ => Ok(response),
        }
    }
}

fn timeout_error(limit: Duration) -> HttpError {
    let reason = format!("no response within {} s", limit.as_secs_f32());
    HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, reason))
}

async fn digest(body: HttpRequestBody) -> Result<HeaderValue, HttpError> {
    let mut digest = Md5::new();
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.try_next().await? {
        digest.update(&chunk);
    }
    HeaderValue::from_str(&STANDARD.encode(digest.finalize()))
        .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))
}

/// Returns whether an endpoint is on this host's loopback.
fn is_loopback_endpoint(endpoint: &str) -> bool {
    let bare = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let Ok(authority) = bare.trim_end_matches('/').parse::<http::uri::Authority>() else {
        return false;
    };
    let host = authority.host().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Builds the TLS configuration with the system's CAs, or with the configured CA.
fn tls(config: &S3Config) -> Result<rustls::ClientConfig, S3Error> {
    let settings_error = |reason: String| S3Error::Settings(reason);
    let tls_config = if config.skip_ssl_verify || config.is_plain() {
        tls::client_without_trust().map_err(|error| settings_error(error.to_string()))?
    } else if config.endpoint_ca.is_empty() {
        let roots = TrustRoots::from_system_store().map_err(|error| {
            settings_error(format!(
                "cannot load the system's trusted CAs; install this host's CA \
                     certificates, or set etcd-s3-endpoint-ca: {error}"
            ))
        })?;
        tls::client_with_roots(roots, None, &[])
            .map_err(|error| settings_error(error.to_string()))?
    } else {
        let ca_setting = &config.endpoint_ca;
        let text = std::fs::read_to_string(ca_setting).or_else(|error| {
            let decoded = STANDARD.decode(ca_setting.trim()).ok();
            decoded.and_then(|pem| String::from_utf8(pem).ok()).ok_or(error)
        });
        let text =
            text.map_err(|error| settings_error(format!("endpoint CA {ca_setting}: {error}")))?;
        tls::client(&text, None, &[])
            .map_err(|error| settings_error(format!("endpoint CA: {error}")))?
    };
    Ok(Arc::unwrap_or_clone(tls_config))
}
