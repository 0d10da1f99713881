//! A snapshot on the control node: a file, the contents of a bundle, or a download.

use std::path::PathBuf;

use k3sup_rs_cluster::snapshots::check_file_name;
use k3sup_rs_core::error::{Failure, chain};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::snapshots::inspect::inspect_copy;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::stores::{S3, SnapshotStores, StoredSnapshot};
use super::token::bundle_opens;
use super::{KeySource, fetch};
use crate::Context;
use crate::failures::bad_input;
use crate::scratch::Scratch;

/// The place of a snapshot that was on the control node already.
const LOCAL_FILE: &str = "file";

/// A snapshot that was read in full. Its `view` has any damage.
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) view: SnapshotView,
    pub(super) place: String,
    is_bundle: bool,
    pub(crate) bundled_token: Option<Secret>,
    /// The directory of a downloaded or decrypted file, which is deleted on drop.
    _scratch: Scratch,
}

impl SnapshotFile {
    /// Reads the snapshot or bundle at the path `name`.
    pub(crate) fn open(context: &Context, name: &str, key: &KeySource) -> Result<Self, Failure> {
        let file =
            std::fs::canonicalize(name).map_err(|error| bad_input(format!("{name}: {error}")))?;
        let scratch = Scratch::create()?;
        let (path, manifest) = key.open(context, &file, scratch.path())?;
        let mut file = Self::inspect(name, path, LOCAL_FILE, scratch)?;
        if let Some(manifest) = manifest {
            file.is_bundle = true;
            file.view.name = manifest.snapshot.name;
            file.view.created_unix_s = manifest.snapshot.created_unix_s;
            file.bundled_token = manifest.token.map(|token| token.0);
        } else if key.is_given() {
            context.warning(&format!(
                "warning: {name} is not encrypted, so no passphrase or identity is needed"
            ));
        }
        Ok(file)
    }

    /// Downloads the object `name`.
    pub(crate) async fn from_s3(bucket: &Bucket, name: &str) -> Result<Self, Failure> {
        let (scratch, path) = download_path(name)?;
        bucket.download(name, &path).await.map_err(|error| bad_input(chain(&error)))?;
        Self::inspect(name, path, S3, scratch)
    }

    /// Downloads a listed snapshot, and refuses one that is damaged or has changed.
    pub(super) async fn download(
        stores: &mut SnapshotStores,
        stored: &StoredSnapshot,
    ) -> Result<Self, Failure> {
        let (scratch, path) = download_path(&stored.view.name)?;
        let view = fetch::download(stores, stored, &path).await?;
        Ok(Self::new(path, view, &stored.place, scratch))
    }

    fn inspect(name: &str, path: PathBuf, place: &str, scratch: Scratch) -> Result<Self, Failure> {
        let view = inspect_copy(&path).map_err(|error| bad_input(format!("{name}: {error}")))?;
        Ok(Self::new(path, view, place, scratch))
    }

    fn new(path: PathBuf, view: SnapshotView, place: &str, scratch: Scratch) -> Self {
        let place = place.to_owned();
        Self { path, view, place, is_bundle: false, bundled_token: None, _scratch: scratch }
    }

    /// Returns whether this is a bundle whose token does not open its snapshot.
    pub(super) fn has_wrong_token(&self) -> bool {
        self.is_bundle && !bundle_opens(&self.view, self.bundled_token.as_ref())
    }

    /// Refuses a bundle whose manifest has a path for a name.
    pub(crate) fn check_name(&self) -> Result<(), Failure> {
        if self.is_bundle { check_name(&self.view.name) } else { Ok(()) }
    }
}

/// The name comes from a host, a bucket or a manifest.
fn check_name(name: &str) -> Result<(), Failure> {
    check_file_name(name)
        .map_err(|reason| bad_input(format!("the snapshot name `{name}` {reason}")))
}

fn download_path(name: &str) -> Result<(Scratch, PathBuf), Failure> {
    check_name(name)?;
    let scratch = Scratch::create()?;
    let path = scratch.path().join(name);
    Ok((scratch, path))
}
