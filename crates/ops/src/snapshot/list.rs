//! Lists and verifies the snapshots on all servers and in S3.

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_node::node::snapshots::inspect::inspect;

use super::settings;
use super::stores::{S3, SnapshotStores, StoredSnapshot};
use crate::context::Context;

/// Snapshots, and the errors of the servers or the bucket that could not be used.
#[derive(Clone, Debug, serde::Serialize)]
pub struct SnapshotList {
    /// The snapshots.
    pub snapshots: Vec<StoredSnapshot>,
    /// One message for each error.
    pub problems: Vec<String>,
}

impl SnapshotList {
    /// Returns an error if a server or S3 could not be listed.
    pub fn ensure_complete(&self) -> Result<(), Failure> {
        if self.problems.is_empty() {
            return Ok(());
        }
        let message =
            format!("some snapshot locations could not be listed\n{}", self.problems.join("\n"));
        Err(Failure::new(ExitCode::Unreachable, message))
    }

    /// Returns an error if a snapshot is damaged.
    pub fn ensure_intact(&self) -> Result<(), Failure> {
        let damaged = self.snapshots.iter().filter(|found| found.view.problem.is_some());
        let names: Vec<&str> = damaged.map(|found| found.view.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let message = format!("damaged snapshots: {}", names.join(", "));
        Err(Failure::new(ExitCode::Error, message).hint("take a new one: `k3sup-rs snapshot save`"))
    }
}

/// The snapshots that [`verify`] reads.
#[derive(Clone, Debug, Default)]
pub enum VerifySelection {
    /// The newest one of each server and of S3.
    #[default]
    Newest,
    /// All copies of the snapshots with these names.
    Named(Vec<String>),
    /// All snapshots.
    All,
}

/// Lists the snapshots on all servers and in S3, oldest first.
pub async fn list(context: &Context) -> Result<SnapshotList, Failure> {
    let inventory = context.inventory()?;
    let (reach, settings) = (context.connector(&inventory)?, settings(&inventory)?);
    let mut stores = SnapshotStores::open(&inventory, &reach, &settings).await?;
    let snapshots = stores.list().await;
    Ok(SnapshotList { snapshots, problems: stores.problems })
}

/// Reads snapshots completely, as a restore would. A damaged one is not an error: see
/// [`SnapshotList::ensure_intact`].
pub async fn verify(
    context: &Context,
    selection: &VerifySelection,
) -> Result<SnapshotList, Failure> {
    let inventory = context.inventory()?;
    let (reach, settings) = (context.connector(&inventory)?, settings(&inventory)?);
    let mut stores = SnapshotStores::open(&inventory, &reach, &settings).await?;
    let mut listed = stores.list().await;
    match selection {
        VerifySelection::All => {}
        VerifySelection::Newest => listed = newest(listed),
        VerifySelection::Named(names) => {
            listed.retain(|found| names.contains(&found.view.name));
            let is_missing = |name: &&String| listed.iter().all(|found| found.view.name != **name);
            if let Some(name) = names.iter().find(is_missing) {
                return Err(stores.not_found(name));
            }
        }
    }
    let mut snapshots = Vec::new();
    for found in listed {
        snapshots.push(verify_snapshot(&mut stores, found).await);
    }
    Ok(SnapshotList { snapshots, problems: stores.problems })
}

/// Returns the newest snapshot of each location.
fn newest(listed: Vec<StoredSnapshot>) -> Vec<StoredSnapshot> {
    let mut newest: Vec<StoredSnapshot> = Vec::new();
    // The list is sorted oldest first, so a later snapshot replaces an earlier one of the same
    // location.
    for found in listed {
        newest.retain(|other| other.place != found.place);
        newest.push(found);
    }
    newest
}

/// Reads a snapshot in full and verifies it: on its server, or on the control node if it is in S3.
async fn verify_snapshot(stores: &mut SnapshotStores, found: StoredSnapshot) -> StoredSnapshot {
    let read = if found.place == S3 {
        verify_from_s3(stores, &found).await
    } else {
        match stores.server(&found.place) {
            Some(server) => server.verify(&found.view.name).await,
            None => Err("the server is not connected".to_owned()),
        }
    };
    let mut verify_snapshot = found.clone();
    match read {
        Ok(Some(mut view)) => {
            if found.view.sha256.is_some() && found.view.sha256 != view.sha256 {
                let why = "the file has changed since it was saved: its hash differs";
                view.problem.get_or_insert_with(|| why.to_owned());
            }
            view.location.clone_from(&found.view.location);
            view.node.clone_from(&found.view.node);
            verify_snapshot.view = view;
        }
        Ok(None) => verify_snapshot.view.problem = Some("the file no longer exists".to_owned()),
        Err(problem) => verify_snapshot.view.problem = Some(problem),
    }
    if let (None, Some(server)) = (&verify_snapshot.view.problem, stores.server(&found.place)) {
        server.store_metadata(&verify_snapshot.view).await;
    }
    verify_snapshot
}

async fn verify_from_s3(
    stores: &SnapshotStores,
    found: &StoredSnapshot,
) -> Result<Option<k3sup_rs_cluster::snapshots::SnapshotView>, String> {
    let bucket = stores.bucket.as_ref().ok_or("S3 is not configured")?;
    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    // The name comes from the bucket, so make sure that it is not a path.
    k3sup_rs_cluster::snapshots::check_file_name(&found.view.name)
        .map_err(|why| format!("its name {why}"))?;
    let local_path = scratch.path().join(&found.view.name);
    bucket.download(&found.view.name, &local_path).await.map_err(|error| chain(&error))?;
    let path = local_path.clone();
    let read = tokio::task::spawn_blocking(move || inspect(&path)).await;
    read.map_err(|error| error.to_string())?.map(Some).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use k3sup_rs_cluster::snapshots::SnapshotView;

    use super::*;

    fn found(location: &str, name: &str, created_unix_s: u64) -> StoredSnapshot {
        let view = SnapshotView {
            name: name.to_owned(),
            created_unix_s,
            bytes: 2048,
            ..SnapshotView::default()
        };
        StoredSnapshot { place: location.to_owned(), view }
    }

    #[test]
    fn selects_the_newest_snapshot_of_each_location() {
        let listed = vec![found("s1", "a", 1), found("s2", "b", 2), found("s1", "c", 3)];
        let names: Vec<String> = newest(listed).into_iter().map(|found| found.view.name).collect();
        assert_eq!(names, ["b", "c"]);
    }
}
