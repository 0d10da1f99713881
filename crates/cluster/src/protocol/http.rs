//! Requests over HTTP that a host makes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HttpRequest {
    /// `http` or `https`.
    pub url: String,
    /// `GET`, `POST` …
    pub method: String,
    /// Headers, as they are sent.
    pub headers: Vec<(String, String)>,
    /// What is sent.
    pub body: Option<Bytes>,
    /// Follow an answer that points elsewhere: `none`, `safe` (of `GET` and `HEAD` only) or `all`.
    pub follow: String,
    /// Names of headers that are not sent again when an answer points elsewhere.
    pub first_only: Vec<String>,
    /// Trust any server.
    pub insecure: bool,
    /// Certificates to trust besides the host's own, a PEM file on it.
    pub ca_path: Option<String>,
    /// The certificate and the key to show, PEM files on it.
    pub client_cert: Option<(String, Option<String>)>,
    /// Go by the proxies that the environment names.
    pub use_proxy: bool,
    /// Variables of the environment that are the task's own.
    pub env: Vec<(String, String)>,
    /// A socket on the host in the place of the address.
    pub unix_socket: Option<String>,
    /// How long until it answers, and between two pieces of the answer, in milliseconds.
    pub timeout_ms: u64,
    /// Where the answer's body goes; else it comes back.
    pub save: Option<Save>,
}

/// A file that a body goes into.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Save {
    /// Absolute path; a directory gets a file of the name that the server or the address gives.
    pub path: String,
    /// Algorithm and hash in hex that the body must have.
    pub digest: Option<(String, String)>,
    /// Permission bits; those of the file that is there, else 0644.
    pub mode: Option<u32>,
    /// Owner; `None` leaves it.
    pub owner: Option<String>,
    /// Group; `None` leaves it.
    pub group: Option<String>,
    /// Keep the old file beside it.
    pub backup: bool,
    /// Statuses that are fine; with another one nothing is kept.
    pub statuses: Vec<u16>,
}

/// An answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpAnswer {
    /// Its status; -1 when there was none.
    pub status: i32,
    /// The status in words, or why there was no answer.
    pub reason: String,
    /// Where it came from in the end.
    pub url: String,
    /// Its headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// What came, unless it went into a file.
    pub body: Bytes,
    /// The file that it went into.
    pub path: Option<String>,
    /// SHA-1 of what came, if it went into a file.
    pub sha1: Option<String>,
    /// How many bytes came.
    pub size: u64,
    /// Whether the file was another one before.
    pub changed: bool,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
}
