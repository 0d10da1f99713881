//! Selects the snapshot that a name, or `latest`, stands for.

use k3sup_rs_cluster::snapshots::is_safety_snapshot;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::snapshots::SnapshotView;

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

/// Like [`newest`], but `latest` is refused unless the match is known to be the latest snapshot.
/// `unlisted` has the errors of the locations that could not be listed.
pub(crate) fn select<'a, T: Candidate>(
    name: &str,
    all: impl Iterator<Item = &'a T> + Clone,
    unlisted: &[String],
) -> Result<Option<&'a T>, Failure> {
    let Some(selected) = newest(name, all.clone()) else { return Ok(None) };
    if name == "latest" {
        let is_newer = |view: &&SnapshotView| {
            view.created_unix_s > selected.view().created_unix_s
                && view.name != selected.view().name
                && !is_safety_snapshot(&view.name)
        };
        let damaged = all.map(Candidate::view).filter(is_newer).filter_map(|view| {
            Some(format!("the newer {} cannot be used: {}", view.name, view.problem.as_ref()?))
        });
        let unlisted = unlisted.iter().map(|error| format!("cannot list all snapshots: {error}"));
        require_latest(&selected.view().name, &damaged.chain(unlisted).collect::<Vec<_>>())?;
    }
    Ok(Some(selected))
}

/// Refuses to take `found` for the latest snapshot if there are `doubts` about that.
pub(crate) fn require_latest(found: &str, doubts: &[String]) -> Result<(), Failure> {
    if doubts.is_empty() {
        return Ok(());
    }
    let message = format!("{found} may not be the latest snapshot\n{}", doubts.join("\n"));
    let remedy = Remedy::manual(format!("name {found} instead of `latest`")).to("use it anyway");
    Err(Problem::new(message, remedy).nothing_changed().into())
}
