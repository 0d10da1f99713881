//! How requests get to S3: with this program's TLS, by the proxy that is meant, each with its digest, and given up
//! when nothing comes back.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};

use super::S3Error;
use crate::node::config::S3Config;
use k3sup_rs_core::pki::tls;
use k3sup_rs_core::pki::tls::Roots;

/// How long a connection to S3 may take, …
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// … and one to the address where a cloud tells a machine its keys: it is near, or it is nowhere.
const CLOUD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an answer may take to begin, after what was sent: a dead connection is noticed, and tried anew.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Nobody's line is slower than this: so long a body may take on its way.
const SLOWEST_BYTES_PER_SECOND: u64 = 64 * 1024;

/// By this header S3 says where a bucket is.
const REGION: &str = "x-amz-bucket-region";

/// Connects to S3, and to the cloud that tells a machine its keys.
#[derive(Debug)]
pub(super) struct Connector {
    bucket: Line,
    cloud: Line,
}

impl Connector {
    /// # Errors
    /// The settings of TLS or of the proxy cannot be used.
    pub(super) fn new(config: &S3Config) -> Result<Self, S3Error> {
        let bad = |error: reqwest::Error| S3Error::Settings(k3sup_rs_core::error::chain(&error));
        let tls = tls(config)?;
        let mut bucket = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(ANSWER_TIMEOUT / 2);
        #[cfg(target_os = "linux")]
        {
            // What was sent and is acknowledged by nobody goes over another connection.
            bucket = bucket.tcp_user_timeout(ANSWER_TIMEOUT);
        }
        // Without a word it is the environment's, as in K3s; no proxy leads to this very host.
        if config.proxy == "none" || (config.proxy.is_empty() && is_here(&config.endpoint)) {
            bucket = bucket.no_proxy();
        } else if !config.proxy.is_empty() {
            bucket = bucket.proxy(reqwest::Proxy::all(&config.proxy).map_err(bad)?);
        }
        let cloud = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(CLOUD_TIMEOUT)
            .no_proxy();
        let line = |http: reqwest::ClientBuilder, patience: Duration| {
            let region = config.region.clone();
            http.build().map(|http| Line { http, patience, region }).map_err(bad)
        };
        // So that there is time to try again.
        let patience = ANSWER_TIMEOUT.min(config.timeout / 4);
        Ok(Self { bucket: line(bucket, patience)?, cloud: line(cloud, CLOUD_TIMEOUT)? })
    }

    /// What [`HttpConnector::connect`] gets for requests to S3: for the cloud's address the time to connect is
    /// another one.
    pub(super) fn options() -> ClientOptions {
        ClientOptions::new().with_connect_timeout(CONNECT_TIMEOUT)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let time =
            |options: &ClientOptions| options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let is_bucket = time(options) == time(&Self::options());
        Ok(HttpClient::new(if is_bucket { self.bucket.clone() } else { self.cloud.clone() }))
    }
}

/// One way that requests go.
#[derive(Clone, Debug)]
struct Line {
    http: reqwest::Client,
    patience: Duration,
    region: String,
}

impl HttpService for Line {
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

impl Line {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        if request.method() == Method::PUT && bytes > 0 {
            // A bucket with Object Lock takes nothing without a checksum, and this is the one that all services
            // know: Backblaze refuses Amazon's newer headers.
            let digest = digest(request.body().clone()).await?;
            request.headers_mut().insert("content-md5", digest);
        }
        // Putting the parts together may take minutes, and is not to be begun twice.
        let is_patient = request.method() == Method::POST;
        let answer = self.http.call(request);
        let answer = if is_patient {
            answer.await?
        } else {
            let limit = self.patience + Duration::from_secs(bytes / SLOWEST_BYTES_PER_SECOND);
            tokio::time::timeout(limit, answer).await.map_err(|_| silent(limit))??
        };
        self.check_region(answer)
    }

    /// A bucket of another region: Amazon says so in a header, and in words that nobody understands.
    fn check_region(&self, answer: HttpResponse) -> Result<HttpResponse, HttpError> {
        let status = answer.status();
        let there = answer.headers().get(REGION).and_then(|region| region.to_str().ok());
        match there {
            Some(there)
                if there != self.region
                    && (status.is_redirection() || status == StatusCode::BAD_REQUEST) =>
            {
                let why = format!(
                    "the bucket is in the region {there}, not in {} (etcd-s3-region)",
                    self.region
                );
                Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(why)))
            }
            _ => Ok(answer),
        }
    }
}

fn silent(limit: Duration) -> HttpError {
    let why = format!("no answer in {} s", limit.as_secs_f32());
    HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, why))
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

/// Whether an endpoint is on this very host.
fn is_here(endpoint: &str) -> bool {
    let bare = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let Ok(authority) = bare.trim_end_matches('/').parse::<http::uri::Authority>() else {
        return false;
    };
    let host = authority.host().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// TLS with the system's CAs, or with the one of the settings.
fn tls(config: &S3Config) -> Result<rustls::ClientConfig, S3Error> {
    let bad = |why: String| S3Error::Settings(why);
    let built = if config.skip_ssl_verify || config.is_plain() {
        tls::client_without_trust().map_err(|error| bad(error.to_string()))?
    } else if config.endpoint_ca.is_empty() {
        let roots = Roots::of_this_host().map_err(|error| {
            bad(format!("install this host's CA certificates, or name the endpoint's CA: {error}"))
        })?;
        tls::client_believing(roots, None, &[]).map_err(|error| bad(error.to_string()))?
    } else {
        let named = &config.endpoint_ca;
        let text = std::fs::read_to_string(named).or_else(|error| {
            let decoded = STANDARD.decode(named.trim()).ok();
            decoded.and_then(|pem| String::from_utf8(pem).ok()).ok_or(error)
        });
        let text = text.map_err(|error| bad(format!("endpoint CA {named}: {error}")))?;
        tls::client(&text, None, &[]).map_err(|error| bad(format!("endpoint CA: {error}")))?
    };
    Ok(Arc::unwrap_or_clone(built))
}
