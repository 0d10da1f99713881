//! Finds the folder in S3 of a K3s cluster whose inventory names none.

use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::s3::{Bucket, S3Error};
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::k3s::installed::ClusterChoices;
use serde::{Deserialize, Serialize};

use super::SnapshotSettings;
use super::s3_probe::OWNER;

/// The place of a cluster's snapshots in S3.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct S3Folder {
    pub(super) config: S3Config,
    /// Whether the folder is only the default, the cluster's name, because no server uploads yet.
    is_assumed: bool,
}

impl S3Folder {
    /// Returns the folder, given the facts of the servers that were reached.
    pub(crate) fn of<'a>(
        settings: &SnapshotSettings,
        servers: impl IntoIterator<Item = &'a Facts>,
    ) -> Option<Self> {
        let mut config = settings.s3.clone()?;
        let choices = ClusterChoices::of(servers.into_iter().flat_map(|facts| &facts.k3s));
        if let Some(folder) = choices.s3_folder().filter(|_| settings.has_default_folder) {
            folder.clone_into(&mut config.folder);
        }
        Some(Self { config, is_assumed: settings.has_default_folder && choices.is_new() })
    }

    /// Opens the folder for reading. A cluster that is lost may have used the top of the bucket.
    pub(crate) async fn open(&self) -> Result<Bucket, S3Error> {
        let own = Bucket::open(&self.config)?;
        // Whoever lists the result reports an error.
        if !self.is_assumed || !own.names().await.is_ok_and(|names| names.is_empty()) {
            return Ok(own);
        }
        let top = Bucket::open(&S3Config { folder: String::new(), ..self.config.clone() })?;
        let is_ours = async {
            Ok(!top.names().await?.is_empty()
                && top.read_marker(OWNER).await?.is_none_or(|owner| owner == self.config.folder))
        };
        match is_ours.await {
            Ok(true) => Ok(top),
            // These keys are confined to the folder, or can only upload.
            Ok(false) | Err(S3Error::Denied { .. }) => Ok(own),
            Err(error) => Err(error),
        }
    }
}
