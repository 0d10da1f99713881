//! Summarizes a database before a restore, using little memory: its revision, key count, cluster
//! and token hashes.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_store::rpc::pb::mvccpb;
use k3sup_rs_store::store::bolt::{BoltError, Bucket, Database};
use k3sup_rs_store::store::types::{ClusterId, Revision};
use prost::Message as _;

use super::{DatabaseError, DatabaseExtent, schema};

/// The summary of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DatabaseSummary {
    /// The newest revision.
    pub(crate) revision: Revision,
    /// The number of live keys.
    pub(crate) keys: u64,
    /// The suffixes after `/bootstrap/` in the keys of K3s's bootstrap data: the first twelve
    /// digits of each token's hash (`pkg/cluster/encrypt.go`, `storageKey`).
    pub(crate) bootstrap: Vec<String>,
    /// The newest K3s version that the Kubernetes nodes report.
    pub(crate) k3s: Option<String>,
    /// The cluster ID, if k3sup-rs wrote the database.
    pub(crate) cluster: Option<ClusterId>,
    /// The creation time in milliseconds since the Unix epoch, if k3sup-rs wrote the database.
    pub(crate) created_unix_ms: Option<u64>,
    /// The requested system records.
    pub(crate) system: BTreeMap<String, Bytes>,
}

const BOOTSTRAP: &[u8] = b"/bootstrap/";

/// The key prefix of Kubernetes nodes.
const NODES: &[u8] = b"/registry/minions/";

/// Summarizes a database whose hash, if any, was already checked. Reads all keys and the system
/// records in `record_names`.
pub(crate) fn summarize(
    file: &File,
    extent: DatabaseExtent,
    record_names: &[&str],
) -> Result<DatabaseSummary, DatabaseError> {
    let mut database = Database::open(file, extent.bytes)?;
    let buckets = database.buckets()?;
    let find = |name: &str| buckets.iter().find(|bucket| bucket.name == name.as_bytes());
    let mut summary = DatabaseSummary::default();
    read_keys(&mut database, find(schema::KEY).ok_or(DatabaseError::NoKeys)?, &mut summary)?;
    if let Some(k3sup_bucket) = find(schema::K3SUP) {
        database.pairs(k3sup_bucket, |key, value| {
            let number = || value.try_into().ok().map(u64::from_be_bytes);
            match std::str::from_utf8(key).unwrap_or_default() {
                schema::K3SUP_CLUSTER => summary.cluster = number(),
                schema::K3SUP_CREATED => summary.created_unix_ms = number(),
                key => {
                    let name = key.strip_prefix(schema::K3SUP_SYSTEM);
                    if let Some(name) = name.filter(|name| record_names.contains(name)) {
                        summary.system.insert(name.to_owned(), Bytes::copy_from_slice(value));
                    }
                }
            }
            Ok::<_, BoltError>(())
        })?;
    }
    Ok(summary)
}

fn read_keys(
    database: &mut Database<'_>,
    bucket: &Bucket,
    summary: &mut DatabaseSummary,
) -> Result<(), DatabaseError> {
    let key_error = |reason: String| DatabaseError::Content { bucket: schema::KEY, why: reason };
    let mut live: HashMap<u64, bool> = HashMap::new();
    let mut bootstrap: HashMap<Vec<u8>, bool> = HashMap::new();
    let mut nodes: HashMap<Vec<u8>, Bytes> = HashMap::new();
    database.pairs(bucket, |revision_key, value| {
        let revision = schema::parse_revision(revision_key);
        let (revision, _, is_deletion) =
            revision.ok_or_else(|| key_error("a key is not a revision".to_owned()))?;
        summary.revision = summary.revision.max(revision);
        if value.is_empty() {
            return Ok(());
        }
        let pair = mvccpb::KeyValue::decode(value).map_err(|error| key_error(error.to_string()))?;
        let mut hasher = DefaultHasher::new();
        pair.key.hash(&mut hasher);
        live.insert(hasher.finish(), !is_deletion);
        if let Some(rest) = pair.key.strip_prefix(BOOTSTRAP) {
            bootstrap.insert(rest.to_vec(), !is_deletion);
        }
        if pair.key.starts_with(NODES) {
            nodes.insert(pair.key.to_vec(), pair.value);
        }
        Ok::<_, DatabaseError>(())
    })?;
    summary.keys = live.values().filter(|is_live| **is_live).count() as u64;
    let live_bootstrap = bootstrap.into_iter().filter(|(_, is_live)| *is_live);
    summary.bootstrap =
        live_bootstrap.map(|(key, _)| String::from_utf8_lossy(&key).into_owned()).collect();
    summary.bootstrap.sort();
    // Agents are never newer than servers.
    let versions =
        nodes.values().filter_map(|node| k3sup_rs_core::version::k3s_binary_version(node));
    summary.k3s = versions.max_by_key(|version| Version::parse(version));
    Ok(())
}
