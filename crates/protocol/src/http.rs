//! HTTP requests that a host sends.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::PathFacts;

/// An HTTP request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HttpRequest {
    /// An `http` or `https` URL.
    pub url: String,
    /// The method, such as `GET` or `POST`.
    pub method: String,
    /// Headers, as they are sent.
    pub headers: Vec<(String, String)>,
    /// The request body.
    pub body: Option<Bytes>,
    /// The redirect policy: `none`, `safe` (only for `GET` and `HEAD`) or `all`.
    pub follow: String,
    /// The names of headers that are dropped on redirect.
    pub first_only: Vec<String>,
    /// Whether to skip server certificate verification.
    pub insecure: bool,
    /// A PEM file on the host with certificates to trust in addition to the system's.
    pub ca_path: Option<String>,
    /// The PEM files on the host with the client certificate and key.
    pub client_cert: Option<(String, Option<String>)>,
    /// Whether to use the proxies named in the environment.
    pub use_proxy: bool,
    /// The task's own environment variables.
    pub env: Vec<(String, String)>,
    /// A Unix socket on the host to connect to instead of the address.
    pub unix_socket: Option<String>,
    /// The timeout for the response, and between two chunks of it, in milliseconds.
    pub timeout_ms: u64,
    /// The file to save the response body to. If `None`, the body is returned.
    pub save: Option<DownloadTarget>,
}

/// The destination file for a response body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DownloadTarget {
    /// Absolute path. For a directory, the file name comes from the server or the URL.
    pub path: String,
    /// Algorithm and hash in hex that the body must have.
    pub digest: Option<(String, String)>,
    /// Permission bits. Defaults to those of the existing file, or else 0644.
    pub mode: Option<u32>,
    /// Owner; `None` leaves it unchanged.
    pub owner: Option<String>,
    /// Group; `None` leaves it unchanged.
    pub group: Option<String>,
    /// Whether to keep a backup of the old file.
    pub backup: bool,
    /// The accepted status codes. With any other status, nothing is saved.
    pub statuses: Vec<u16>,
}

/// An HTTP response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostHttpResponse {
    /// The status code; -1 if there was no response.
    pub status: i32,
    /// The reason phrase, or the error if there was no response.
    pub reason: String,
    /// The final URL after redirects.
    pub url: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body, unless it was saved to a file and is larger than 1 MiB.
    pub body: Bytes,
    /// The file that the body was saved to.
    pub path: Option<String>,
    /// The SHA-1 of the body, if it was saved to a file.
    pub sha1: Option<String>,
    /// The size of the body in bytes.
    pub size: u64,
    /// Whether the file changed.
    pub changed: bool,
    /// The MD5 of the body, if it was saved to a file.
    pub md5: Option<String>,
    /// The metadata of the destination file after the request, if it exists.
    pub file: Option<Box<PathFacts>>,
    /// The backup of the file that was replaced.
    pub backup: Option<String>,
    /// The duration in milliseconds.
    pub took_ms: u64,
}
