//! Lists and verifies the snapshots on all servers and in S3. A snapshot's `place` is the name of
//! the server that has it, or `s3`.

use k3sup_rs_cluster::snapshots::check_file_name;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_node::node::snapshots::inspect::inspect;
use k3sup_rs_protocol::snapshots::SnapshotView;

use super::KeySource;
use super::error::SnapshotError;
use super::fetch::select_snapshot;
use super::file::SnapshotFile;
use super::reader::is_file_or_url;
use super::stores::{S3, SnapshotStores, StoredSnapshot};
use super::token::{WRONG_BUNDLED_TOKEN, bundle_opens, candidates, opens};
use crate::context::Context;
use crate::failures;
use crate::scratch::Scratch;
use crate::token::LocalTokens;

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
        let message = format!(
            "some snapshot locations could not be listed or read\n{}",
            self.problems.join("\n")
        );
        Err(Failure::new(ExitCode::Unreachable, message))
    }

    /// Returns an error if a snapshot is damaged.
    pub fn ensure_intact(&self) -> Result<(), Failure> {
        let damaged = self.snapshots.iter().filter(|snapshot| snapshot.view.problem.is_some());
        let names: Vec<&str> = damaged.map(|snapshot| snapshot.view.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let message = format!("damaged snapshots: {}", names.join(", "));
        Err(Failure::new(ExitCode::Error, message)
            .hint("take a new snapshot: `k3sup-rs snapshot save`"))
    }
}

/// The snapshots that [`verify`] reads.
#[derive(Clone, Debug, Default)]
pub enum VerifySelection {
    /// The newest one of each server and of S3.
    #[default]
    Newest,
    /// All copies of the snapshots with these names, and the snapshots or bundles at these paths.
    Named(Vec<String>),
    /// All snapshots.
    All,
}

/// Lists the snapshots on all servers and in S3, oldest first.
pub async fn list(context: &Context) -> Result<SnapshotList, Failure> {
    let context = &context.without_silent_servers();
    let inventory = context.inventory()?;
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let snapshots = stores.list().await;
    Ok(SnapshotList { snapshots, problems: failures::messages(&stores.problems) })
}

/// Reads snapshots completely, as a restore would. A damaged one is not an error: see
/// [`SnapshotList::ensure_intact`].
///
/// `key` decrypts bundles. A bundle is damaged unless its own token opens its snapshot. Files need no
/// inventory.
pub async fn verify(
    context: &Context,
    selection: &VerifySelection,
    key: &KeySource,
) -> Result<SnapshotList, Failure> {
    let (files, names): (Vec<_>, Vec<_>) = match selection {
        VerifySelection::Named(names) => names.iter().cloned().partition(|it| is_file_or_url(it)),
        _ => Default::default(),
    };
    let mut list = match (files.is_empty(), names.is_empty()) {
        (true, _) if key.is_given() => {
            let message = "--passphrase-file and --identity decrypt a bundle on the control node, \
                 but no existing file was named";
            return Err(Failure::new(ExitCode::BadInput, message));
        }
        (true, _) => verify_stored(context, selection).await?,
        (false, false) => verify_stored(context, &VerifySelection::Named(names)).await?,
        (false, true) => SnapshotList { snapshots: Vec::new(), problems: Vec::new() },
    };
    for file in files {
        list.snapshots.push(verify_file(context, file, key)?);
    }
    Ok(list)
}

fn verify_file(
    context: &Context,
    name: String,
    key: &KeySource,
) -> Result<StoredSnapshot, Failure> {
    let file = SnapshotFile::open(context, &name, key)?;
    let path = std::fs::canonicalize(&name).unwrap_or_else(|_| name.clone().into());
    let location = format!("file://{}", path.display());
    let mut view = SnapshotView { name, location, ..file.view.clone() };
    if file.has_wrong_token() {
        view.problem.get_or_insert_with(|| WRONG_BUNDLED_TOKEN.to_owned());
        view.verified_unix_s = None;
    }
    Ok(StoredSnapshot { place: file.place, view })
}

/// Warns of the snapshots that no token on the control node or on the servers opens.
async fn check_tokens(
    context: &Context,
    inventory: &Inventory,
    snapshots: &[StoredSnapshot],
) -> Result<(), Failure> {
    let mut locked: Vec<_> = snapshots.iter().filter(|it| !bundle_opens(&it.view, None)).collect();
    for token in LocalTokens::new(inventory, true)?.all()? {
        locked.retain(|snapshot| !opens(&snapshot.view, &token.password));
    }
    if !locked.is_empty() {
        for token in candidates(context, inventory).await? {
            locked.retain(|snapshot| !opens(&snapshot.view, &token.password));
        }
    }
    for StoredSnapshot { place, view } in locked {
        context.warning(&format!(
            "warning: no token on the servers or on this machine opens {} on {place}: a restore \
             needs the token that the cluster had at that time",
            view.name
        ));
    }
    Ok(())
}

async fn verify_stored(
    context: &Context,
    selection: &VerifySelection,
) -> Result<SnapshotList, Failure> {
    let inventory = context.inventory()?;
    let mut stores = SnapshotStores::open(context, &inventory).await?;
    let mut snapshots_listed = stores.list().await;
    match selection {
        VerifySelection::All => {}
        VerifySelection::Newest => snapshots_listed = newest(snapshots_listed),
        VerifySelection::Named(names) => {
            let mut names = names.clone();
            for name in names.iter_mut().filter(|name| *name == "latest") {
                let candidates = stores.candidates_for_latest(snapshots_listed.clone()).await;
                *name = select_snapshot(&candidates, name, None, &stores.problems)?.view.name;
            }
            snapshots_listed.retain(|snapshot| names.contains(&snapshot.view.name));
            let is_missing = |name: &&String| {
                snapshots_listed.iter().all(|snapshot| snapshot.view.name != **name)
            };
            if let Some(name) = names.iter().find(is_missing) {
                return Err(stores.not_found(name));
            }
        }
    }
    let mut snapshots = Vec::new();
    for snapshot in snapshots_listed {
        snapshots.extend(verify_snapshot(context, &mut stores, snapshot).await);
    }
    check_tokens(context, &inventory, &snapshots).await?;
    Ok(SnapshotList { snapshots, problems: failures::messages(&stores.problems) })
}

/// Returns the newest snapshot of each location.
fn newest(snapshots: Vec<StoredSnapshot>) -> Vec<StoredSnapshot> {
    let mut newest: Vec<StoredSnapshot> = Vec::new();
    // The list is sorted oldest first, so a later snapshot replaces an earlier one of the same
    // location.
    for snapshot in snapshots {
        newest.retain(|other| other.place != snapshot.place);
        newest.push(snapshot);
    }
    newest
}

/// Reads a snapshot in full and verifies it: on its server, or on the control node if it is in S3.
/// A failure to read it says nothing about the snapshot, so that is a problem of its location.
/// The result is recorded beside the snapshot, so that later listings have it.
pub(super) async fn verify_snapshot(
    context: &Context,
    stores: &mut SnapshotStores,
    snapshot: StoredSnapshot,
) -> Option<StoredSnapshot> {
    let result = read_in_full(stores, &snapshot).await;
    let mut verified = snapshot.clone();
    match result {
        Ok(Some(mut view)) => {
            if snapshot.view.sha256.is_some() && snapshot.view.sha256 != view.sha256 {
                let reason = "the file has changed since it was saved: its hash differs";
                view.problem.get_or_insert_with(|| reason.to_owned());
            }
            view.location.clone_from(&snapshot.view.location);
            view.node.clone_from(&snapshot.view.node);
            verified.view = view;
        }
        Ok(None) => {
            verified.view.problem = Some("the file no longer exists".to_owned());
            return Some(verified);
        }
        Err(error) => {
            let subject = format!("{}: {} was not verified", snapshot.place, snapshot.view.name);
            stores.problems.push(failures::prefixed(&subject, error.into()));
            return None;
        }
    }
    let record = match verified.view.problem.clone() {
        // The hash stays the saved one, which a repaired file has again.
        problem @ Some(_) => {
            SnapshotView { problem, verified_unix_s: None, ..snapshot.view.clone() }
        }
        None => verified.view.clone(),
    };
    if !context.options.check {
        stores.record(&snapshot, &record).await;
    }
    Some(verified)
}

async fn read_in_full(
    stores: &mut SnapshotStores,
    snapshot: &StoredSnapshot,
) -> Result<Option<SnapshotView>, SnapshotError> {
    let name = &snapshot.view.name;
    if snapshot.place != S3 {
        return Ok(stores.server(&snapshot.place)?.verify(name).await?);
    }
    // The name comes from the bucket, so make sure that it is not a path.
    check_file_name(name).map_err(|reason| SnapshotError::InvalidName { reason })?;
    let scratch = Scratch::create().map_err(|failure| std::io::Error::other(failure.message))?;
    let path = scratch.path().join(name);
    stores.bucket()?.download(name, &path).await?;
    let result = tokio::task::spawn_blocking(move || inspect(&path)).await;
    Ok(Some(result.map_err(std::io::Error::from)??))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn snapshot(location: &str, name: &str, created_unix_s: u64) -> StoredSnapshot {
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
        let listed = vec![snapshot("s1", "a", 1), snapshot("s2", "b", 2), snapshot("s1", "c", 3)];
        let names: Vec<String> = newest(listed).into_iter().map(|found| found.view.name).collect();
        assert_eq!(names, ["b", "c"]);
    }
}
