//! Tests S3 settings on a server, which may reach an endpoint that the control node does not.

use std::time::Duration;

use k3sup_rs_core::error::chain;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::s3::{Bucket, S3Error};
use k3sup_rs_protocol::snapshots::SnapshotView;
use k3sup_rs_volumes::Server;
use serde::{Deserialize, Serialize};

use super::s3_folder::S3Folder;

/// The object that names the K3s cluster which uses a folder.
pub(super) const OWNER: &str = "k3sup-rs-cluster";

const TIMEOUT: Duration = Duration::from_secs(20);

/// A test of S3 settings.
#[derive(Default, Serialize, Deserialize)]
pub struct S3Probe {
    pub(super) folder: S3Folder,
    /// Also writes, reads and deletes an object.
    pub(super) writes: bool,
    /// The cluster to record as the folder's owner, unless it has one other than `former_owner`.
    pub(super) owner: Option<String>,
    pub(super) former_owner: Option<String>,
}

/// The result of an [`S3Probe`].
#[derive(Default, Serialize, Deserialize)]
pub struct S3ProbeResult {
    pub(crate) snapshots: Vec<SnapshotView>,
    pub(crate) failure: Option<String>,
    /// Whether the service has rejected the settings. Otherwise a failure may be temporary.
    pub(crate) is_rejected: bool,
    pub(super) warnings: Vec<String>,
    /// The other K3s cluster that uses the folder.
    pub(super) other_owner: Option<String>,
    /// The endpoint, as the server sees it.
    pub(crate) server: Server,
}

pub(super) fn open(config: &S3Config) -> Result<Bucket, S3Error> {
    Bucket::open(&S3Config { timeout: config.timeout.min(TIMEOUT), ..config.clone() })
}

impl S3Probe {
    /// Runs the test on this machine.
    pub async fn run(&self) -> S3ProbeResult {
        let server = Server::resolve(&self.folder.config.endpoint).await;
        let mut result = S3ProbeResult { server, ..S3ProbeResult::default() };
        if let Err(error) = self.fill(&mut result).await {
            result.is_rejected = matches!(error, S3Error::Denied { .. } | S3Error::Missing { .. });
            result.failure = Some(chain(&error));
        }
        result
    }

    async fn fill(&self, result: &mut S3ProbeResult) -> Result<(), S3Error> {
        let mut folder = self.folder.clone();
        folder.config.timeout = folder.config.timeout.min(TIMEOUT);
        result.snapshots = folder.open().await?.list().await?;
        let bucket = Bucket::open(&folder.config)?;
        let owner = match &self.owner {
            Some(cluster) => match bucket.read_marker(OWNER).await {
                // Keys that can only upload are a choice.
                Err(error @ S3Error::Denied { .. }) => {
                    result.warnings.push(format!("it is unknown whether another cluster uses `snapshot.s3.folder`, and loses its snapshots to K3s's retention: {error}"));
                    None
                }
                owner => Some((cluster, owner?)),
            },
            None => None,
        };
        let is_other = |it: &&String| {
            ![&self.owner, &self.former_owner].into_iter().flatten().any(|own| own == *it)
        };
        result.other_owner = owner.iter().flat_map(|it| &it.1).find(is_other).cloned();
        if !self.writes || result.other_owner.is_some() {
            return Ok(());
        }
        let name = format!("k3sup-rs-test-{}", crate::journal::new_run_id().0);
        bucket.write_marker(&name, &name).await?;
        // For the same reason, these two are warnings.
        if !bucket.read_marker(&name).await.is_ok_and(|it| it.as_ref() == Some(&name)) {
            result.warnings.push(
                "S3 does not return what was written, so a restore needs other keys".to_owned(),
            );
        }
        if let (Err(error), 1..) = (bucket.remove(&name).await, folder.config.retention) {
            result.warnings.push(format!("expired snapshots will stay in S3: {error}; if that is intended, set `snapshot.s3.retention: 0`"));
        }
        match owner {
            Some((cluster, owner)) if owner.as_ref() != Some(cluster) => {
                bucket.write_marker(OWNER, cluster).await
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn shared_folder(owner: &str) -> String {
    format!(
        "cluster {owner} uses the same `snapshot.s3.folder`, and K3s's retention would delete its snapshots"
    )
}
