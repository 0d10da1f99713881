//! Describes what a full restore would lose.

use std::collections::BTreeMap;

use k3sup_rs_backup::Contents;
use k3sup_rs_backup::diff::{Change, Diff, DiffOptions, compare};
use k3sup_rs_core::error::Failure;

use super::job::RestoreJob;
use super::source::SelectedSnapshot;
use crate::snapshot::reader::SnapshotReader;
use crate::snapshot::stores::place_of;
use crate::snapshot::{SnapshotAccess, StoredSnapshot};

/// The most kinds that a note names.
const KINDS_MAX: usize = 8;

/// Returns notes on the differences between the cluster and `snapshot`, which is on the control node
/// or on `server`. A cluster that needs a restore may be unreadable, so that is only a note too.
pub(super) async fn describe(
    job: &RestoreJob<'_>,
    snapshot: &SelectedSnapshot,
    server: &str,
) -> Vec<String> {
    let diff = match compare_with_cluster(job, snapshot, server).await {
        Ok(diff) => diff,
        Err(failure) => {
            let reason = failure.message.lines().next().unwrap_or_default();
            return vec![format!("the changes since the snapshot are unknown: {reason}")];
        }
    };
    let effects = [
        (Change::Added, "created since the snapshot, and would be lost"),
        (Change::Changed, "changed since the snapshot, and would be reverted"),
        (Change::Removed, "deleted since the snapshot, and would return"),
    ];
    let effects = effects.into_iter().filter(|(change, _)| diff.count(*change) > 0);
    let mut notes: Vec<_> = effects
        .map(|(change, effect)| format!("{effect}: {}", count_by_kind(&diff, change)))
        .collect();
    // A kubelet stops the pods that the API does not have, whatever their budget says.
    if diff
        .objects
        .iter()
        .any(|it| it.change == Change::Added && it.object.kind.to_string() == "Pod")
    {
        notes.push(
            "the pods that were created since the snapshot stop at once: their applications are \
             interrupted until new pods are ready"
                .to_owned(),
        );
    }
    notes.push(if notes.is_empty() {
        "nothing has changed since the snapshot, apart from Leases, Events and status".to_owned()
    } else {
        format!(
            "`k3sup-rs snapshot diff {}` lists these changes; `restore --namespace` brings back \
             deleted objects and keeps everything else",
            shell_words::quote(&snapshot.requested)
        )
    });
    notes
}

async fn compare_with_cluster(
    job: &RestoreJob<'_>,
    snapshot: &SelectedSnapshot,
    server: &str,
) -> Result<Diff, Failure> {
    let (mut reader, before) = open(job, snapshot, server).await?;
    let (_, now) = reader.read_live(before.keyring()).await?;
    Ok(compare(&before, &now, &DiffOptions::default()))
}

/// Reads the objects of `snapshot`, which is on the control node or on `server`.
pub(super) async fn open<'a>(
    job: &RestoreJob<'a>,
    snapshot: &SelectedSnapshot,
    server: &str,
) -> Result<(SnapshotReader<'a>, Contents), Failure> {
    let mut reader = SnapshotReader::new(job.context, &SnapshotAccess::default(), &[])?
        .with_inventory(&job.inventory);
    let stored = StoredSnapshot { place: place_of(server), view: snapshot.view.clone() };
    let file = match &snapshot.local {
        Some(file) => file,
        None => &reader.download(&stored).await?,
    };
    let contents = reader.open(file)?.contents;
    Ok((reader, contents))
}

/// Returns a text such as `3 (2 ConfigMap, 1 Secret)`.
fn count_by_kind(diff: &Diff, change: Change) -> String {
    let objects = diff.objects.iter().filter(|it| it.change == change);
    let other_keys = diff.other_keys.iter().filter(|it| it.change == change);
    let mut counts = BTreeMap::<String, usize>::new();
    for kind in objects
        .map(|it| it.object.kind.to_string())
        .chain(other_keys.map(|_| "plain key".to_owned()))
    {
        *counts.entry(kind).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let mut parts: Vec<_> =
        counts.iter().take(KINDS_MAX).map(|(kind, count)| format!("{count} {kind}")).collect();
    if counts.len() > KINDS_MAX {
        parts.push("…".to_owned());
    }
    format!("{} ({})", diff.count(change), parts.join(", "))
}
