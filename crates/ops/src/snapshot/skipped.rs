//! Tells the user when `latest` is not the newest snapshot, because a newer one is damaged.

use k3sup_rs_cluster::snapshots::{SnapshotView, is_safety_snapshot};

use crate::context::Context;

/// Warns if the name `requested` has selected an older snapshot than a damaged one among `all`.
pub(crate) fn warn_of_damaged<'a>(
    context: &Context,
    requested: &str,
    selected: &SnapshotView,
    all: impl Iterator<Item = &'a SnapshotView>,
) {
    let newer = all.filter(|it| {
        requested == "latest"
            && it.created_unix_s > selected.created_unix_s
            && !is_safety_snapshot(&it.name)
    });
    let damaged = newer.filter_map(|it| Some((it, it.problem.as_ref()?)));
    if let Some((skipped, problem)) = damaged.max_by_key(|(it, _)| it.created_unix_s) {
        context.warning(&format!(
            "warning: `latest` selects {}, because the newer {} cannot be used: {problem}",
            selected.name, skipped.name
        ));
    }
}
