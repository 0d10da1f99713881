//! Reads the Secret in which Helm records a revision. That takes milliseconds, whereas each `helm get` starts a program.

use std::io::{BufReader, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_protocol::ApiError;
use serde::Deserialize;
use serde_json::Value as Json;

use super::history::record_path;
use crate::Client;
use crate::client::retry;
use crate::discovery::ObjectName;
use crate::json::text;

/// A Secret has at most 1 MiB, but may unpack to far more.
const BYTES_MAX: u64 = 256 << 20;

/// A revision, with the names of Helm's `pkg/release/v1`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The objects, without hooks.
    pub(crate) manifest: String,
    /// The values that were given.
    pub(super) config: Json,
    pub(super) chart: Chart,
    /// `ssa` if Helm 4 has used server-side apply.
    pub(super) apply_method: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Chart {
    pub(super) metadata: ChartMetadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ChartMetadata {
    pub(super) name: String,
    pub(super) version: String,
}

impl Record {
    pub(super) async fn read(
        client: &Client,
        release: &ObjectName,
        revision: u64,
    ) -> Result<Self, ApiError> {
        let path = record_path(release, revision);
        Self::decode(&retry(|| client.get(&path)).await?)
    }

    pub(crate) fn decode(secret: &Json) -> Result<Self, ApiError> {
        let decode = || {
            let stored = STANDARD.decode(text(secret, "/data/release")).ok()?;
            let compressed = STANDARD.decode(stored).ok()?;
            let reader = flate2::read::GzDecoder::new(compressed.as_slice()).take(BYTES_MAX);
            serde_json::from_reader(BufReader::new(reader)).ok()
        };
        // The parser's message could quote a secret value.
        decode().ok_or_else(|| {
            let [namespace, name] =
                ["/metadata/namespace", "/metadata/labels/name"].map(|field| text(secret, field));
            ApiError::other(format!("the record of the Helm release {namespace}/{name} is damaged"))
        })
    }
}
