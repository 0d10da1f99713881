//! Finds the snapshot that has the objects to restore.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_backup::namespace::{Scope, Selection, select};
use k3sup_rs_cluster::snapshots::is_safety_snapshot;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::list_problems;
use crate::failures;
use crate::snapshot::reader::{SnapshotReader, is_file_or_url};
use crate::snapshot::selection::require_latest;
use crate::snapshot::{S3, SnapshotOrigin};

pub(super) struct SearchResult {
    pub(super) origin: SnapshotOrigin,
    pub(super) selection: Selection,
    /// The reasons for this choice.
    pub(super) notes: Vec<String>,
}

/// Selects the objects of `scope` from the snapshot `name`.
pub(super) async fn find(
    reader: &mut SnapshotReader<'_>,
    name: &str,
    scope: &Scope,
) -> Result<SearchResult, Failure> {
    if name == "latest" && !is_file_or_url(name) {
        return find_newest(reader, scope).await;
    }
    let snapshot = reader.read(name).await?;
    let selection = select(&snapshot.contents, scope);
    if let Some(shortfall) = selection.shortfall() {
        let message = format!("snapshot {} {shortfall}", snapshot.origin.name);
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("the name `latest` searches for the newest snapshot that has the objects"));
    }
    Ok(SearchResult { origin: snapshot.origin, selection, notes: Vec::new() })
}

async fn find_newest(
    reader: &mut SnapshotReader<'_>,
    scope: &Scope,
) -> Result<SearchResult, Failure> {
    let (mut candidates, unlisted) = reader.list("latest").await?;
    let mut unread = BTreeMap::new();
    candidates.retain(|it| !is_safety_snapshot(&it.view.name));
    candidates.sort_by_key(|it| (it.view.created_unix_s, it.place != S3, it.view.revision));
    let (mut notes, mut seen) = (Vec::new(), BTreeSet::new());
    for stored in candidates.iter().rev() {
        let name = &stored.view.name;
        if seen.contains(name) {
            continue;
        }
        let snapshot = match reader.download(stored).await {
            Ok(file) => reader.open(&file)?,
            // Another location may have an intact copy.
            Err(failure) => {
                notes.push(format!("skipped {}", failure.message));
                unread.insert(name, failure.message);
                continue;
            }
        };
        seen.insert(name);
        unread.remove(name);
        let selection = select(&snapshot.contents, scope);
        let namespace = &scope.namespace;
        match selection.shortfall() {
            Some(shortfall) => notes.push(format!("skipped {name}, which {shortfall}")),
            None if selection.is_partial() => notes.push(format!(
                "skipped {name}, which was taken while {namespace} was being deleted or restored"
            )),
            None => {
                let doubts = unread.into_values().chain(failures::messages(&unlisted));
                require_latest(name, &doubts.collect::<Vec<_>>())?;
                notes.push(format!("{name} is the newest snapshot that has the objects"));
                return Ok(SearchResult { origin: snapshot.origin, selection, notes });
            }
        }
    }
    let message =
        format!("no snapshot has the objects of {}\n{}", scope.namespace, list_problems(&notes));
    Err(Failure::new(ExitCode::BadInput, message.trim_end())
        .hint("list the snapshots with `k3sup-rs snapshot ls`"))
}
