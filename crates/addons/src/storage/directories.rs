//! Creates and deletes the directories of this node's volumes.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::local_mounts::missing_above;
use k3sup_rs_kube::{Client, escape};
use k3sup_rs_protocol::ApiError;
use tokio::task::spawn_blocking;

use super::objects::{HOSTNAME, Volume};
use super::{Orders, Report, VOLUMES};
use crate::Failures;
use crate::nodes::OwnNode;

/// Carries out the orders of the node called `name`, which keeps new volumes in `root`.
pub async fn serve(client: &Client, name: &str, root: &Path) {
    let (mut own, mut failures) = (OwnNode::new(client, name), Failures::default());
    loop {
        tokio::select! {
            () = own.changed() => {}
            () = failures.retry() => {}
        }
        let Some(node) = own.get() else { continue };
        let (orders, hostname) = (node.message::<Orders>(), node.label(HOSTNAME).unwrap_or(name));
        let mut report = Report::default();
        for directory in orders.create {
            let (root, entry) = (root.to_owned(), directory.clone());
            let result = in_background(move || create(&root, &entry)).await;
            failures.note("create a volume", result.as_ref().map(drop));
            report.created.insert(directory, result.map(|path| path.display().to_string()));
        }
        for volume in orders.delete {
            let path = find_garbage(client, &volume, hostname).await;
            failures.note("read a volume", path.as_ref().map(drop));
            if let Ok(Some(path)) = path {
                let result = in_background(move || delete(&path)).await;
                failures.note("delete a volume", result.clone());
                report.deleted.insert(volume, result);
            }
        }
        failures.note("report on the volumes", own.post(&report).await);
    }
}

/// An order may be outdated, or come from anybody who can annotate a Node. Only the volume itself counts.
async fn find_garbage(
    client: &Client,
    name: &str,
    hostname: &str,
) -> Result<Option<PathBuf>, ApiError> {
    let volume = client.find::<Volume>(&format!("{VOLUMES}/{}", escape(name))).await?;
    let garbage = volume.as_ref().and_then(|volume| volume.garbage(name));
    Ok(garbage.filter(|(node, _)| *node == hostname).map(|(_, path)| path.to_owned()))
}

async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let result = spawn_blocking(work).await.map_err(io::Error::from).flatten();
    result.map_err(|error| error.to_string())
}

/// Pods run as any user, so the directory is open to all. Its parent keeps the host's users out.
pub(super) fn create(root: &Path, name: &str) -> io::Result<PathBuf> {
    if !name.starts_with("pvc-") || name.contains('/') {
        return Err(io::Error::other(format!("{name:?} is not the name of a volume")));
    }
    let path = std::path::absolute(root.join(name))?;
    at(&path, || {
        if !root.exists() {
            k3sup_rs_core::fs::create_private_dir(root)?;
        }
        match fs::create_dir(&path) {
            Ok(()) => tracing::info!("addons: created {}", path.display()),
            Err(_) if path.symlink_metadata().is_ok_and(|found| found.is_dir()) => {}
            Err(error) => return Err(error),
        }
        fs::set_permissions(&path, Permissions::from_mode(0o777))?;
        k3sup_rs_core::fs::sync_dir(root)
    })?;
    Ok(path)
}

/// Follows no link, and enters no other file system.
pub(super) fn delete(path: &Path) -> io::Result<()> {
    if path.exists() {
        tracing::info!("addons: deleting {}", path.display());
    }
    at(path, || k3sup_rs_core::fs::remove_dir_all(path))
}

/// Does `work` on `path`, unless its disk is missing, and names the path in an error.
fn at(path: &Path, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let result = match missing_above(path) {
        Ok(None) => work(),
        Ok(Some(mount)) => {
            Err(io::Error::other(format!("{} is not mounted", mount.point.display())))
        }
        Err(error) => Err(io::Error::other(error)),
    };
    result.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}
