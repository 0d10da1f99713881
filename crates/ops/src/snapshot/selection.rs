//! Selects the snapshot that a name, or `latest`, stands for.

use k3sup_rs_cluster::snapshots::{SnapshotView, is_safety_snapshot};

use crate::context::Context;

/// One copy of a snapshot.
pub(crate) trait Candidate {
    fn view(&self) -> &SnapshotView;
    fn is_in_s3(&self) -> bool;
}

/// Returns whether `name` can stand for `view`. `latest` skips snapshots with a known problem, and the
/// safety snapshots that commands save before a change.
pub(crate) fn is_match(name: &str, view: &SnapshotView) -> bool {
    match name {
        "latest" => view.problem.is_none() && !is_safety_snapshot(&view.name),
        name => view.name == name,
    }
}

/// Returns the words that follow "no snapshot" in the error for a `name` without a match.
pub(crate) fn describe_request(name: &str) -> &str {
    match name {
        "latest" => "that `latest` can select",
        name => name,
    }
}

/// Returns the newest match for `name`. Prefers an intact copy, and a copy on a server to one in S3.
pub(super) fn newest<'a, T: Candidate>(
    name: &str,
    all: impl Iterator<Item = &'a T> + Clone,
) -> Option<&'a T> {
    let matches = all.filter(|it| is_match(name, it.view()));
    let (others, now) = (matches.clone(), std::time::SystemTime::now());
    let is_misdated = |it: &T| others.clone().any(|other| it.view().is_misdated(other.view(), now));
    matches.filter(|it| !is_misdated(it)).max_by_key(|it| {
        let view = it.view();
        let is_verified = view.verified_unix_s.is_some();
        (view.problem.is_none(), view.created_unix_s, is_verified, !it.is_in_s3())
    })
}

/// Like [`newest`], and warns if `latest` has skipped a newer snapshot because that is damaged.
pub(crate) fn select<'a, T: Candidate>(
    context: &Context,
    name: &str,
    all: impl Iterator<Item = &'a T> + Clone,
) -> Option<&'a T> {
    let selected = newest(name, all.clone())?;
    let newer = all.map(Candidate::view).filter(|it| {
        name == "latest"
            && it.created_unix_s > selected.view().created_unix_s
            && !is_safety_snapshot(&it.name)
    });
    let damaged = newer.filter_map(|it| Some((it, it.problem.as_ref()?)));
    if let Some((skipped, problem)) = damaged.max_by_key(|(it, _)| it.created_unix_s) {
        context.warning(&format!(
            "warning: `latest` selects {}, because the newer {} cannot be used: {problem}",
            selected.view().name,
            skipped.name
        ));
    }
    Some(selected)
}
