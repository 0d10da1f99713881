//! Shows and compares the contents of snapshots.

use k3sup_rs_backup::diff::{Diff, DiffOptions, compare};
use k3sup_rs_backup::summary::{Summary, summarize};
use k3sup_rs_backup::{Contents, Selector, StoredObject};
use k3sup_rs_core::error::{ExitCode, Failure};
use serde::Serialize;
use serde_json::Value as Json;

use super::reader::{SnapshotAccess, SnapshotOrigin, SnapshotReader};
use crate::context::Context;

/// A request to show the contents of a snapshot.
#[derive(Clone, Debug, Default)]
pub struct ShowRequest {
    /// The name of a snapshot, the path of a snapshot or bundle, an S3 URL, or `latest`.
    pub snapshot: String,
    /// The options for reading it.
    pub access: SnapshotAccess,
    /// Shows only this namespace.
    pub namespace: Option<String>,
    /// Lists the objects of a kind, or shows one object. `None` requests a summary.
    pub selector: Option<Selector>,
    /// Leaves the values of a Secret unmasked.
    pub show_secrets: bool,
}

/// The requested part of a snapshot.
#[derive(Clone, Debug)]
pub enum SnapshotContent {
    /// Counts and sizes.
    Summary(Summary),
    /// The objects of a kind.
    List(Vec<StoredObject>),
    /// One object.
    Object(Json),
}

/// Reads a snapshot. One on the control node needs no inventory.
pub async fn show(
    context: &Context,
    request: &ShowRequest,
) -> Result<(SnapshotOrigin, SnapshotContent), Failure> {
    let mut reader = SnapshotReader::new(context, &request.access, &[&request.snapshot])?;
    if !request.selector.as_ref().is_some_and(Selector::has_name) {
        // A summary or a list decrypts nothing, so it does not wait for any server.
        reader.server_tokens = Some(Vec::new());
    }
    let snapshot = reader.read(&request.snapshot).await?;
    let (name, contents) = (&snapshot.origin.name, &snapshot.contents);
    let (namespace, selector) = (request.namespace.as_deref(), request.selector.as_ref());
    require_match(
        &[contents],
        namespace,
        selector,
        &format!("snapshot {name} has no"),
        &request.snapshot,
    )?;
    let content = match (selector, contents.select(namespace, selector).as_slice()) {
        (None, _) => SnapshotContent::Summary(summarize(contents, namespace)),
        (Some(selector), objects) if !selector.has_name() => {
            SnapshotContent::List(objects.iter().copied().cloned().collect())
        }
        (_, [object]) => {
            let decoded = contents.decode(object).map_err(|reason| {
                Failure::new(ExitCode::BadInput, format!("cannot read {object}: {reason}"))
            });
            let mut decoded = decoded?;
            if !decoded.unknown_fields.is_empty() {
                context.warning(&format!(
                    "warning: {object} has fields of a newer Kubernetes, which are shown encoded: {}",
                    decoded.unknown_fields.join(", ")
                ));
            }
            if !request.show_secrets {
                decoded.mask(None);
            }
            SnapshotContent::Object(decoded.json)
        }
        (Some(selector), objects) => {
            let names: Vec<_> = objects.iter().take(10).map(ToString::to_string).collect();
            let message =
                format!("{} objects match {selector}\n{}", objects.len(), names.join("\n"));
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint("choose one with --namespace, or with KIND.GROUP/NAME"));
        }
    };
    Ok((snapshot.origin, content))
}

/// Fails if a namespace or selector matches nothing, since it may be misspelt.
fn require_match(
    stores: &[&Contents],
    namespace: Option<&str>,
    selector: Option<&Selector>,
    message_start: &str,
    snapshot: &str,
) -> Result<(), Failure> {
    let is_matched = |selector| stores.iter().any(|it| !it.select(namespace, selector).is_empty());
    let missing = match (namespace, selector) {
        (Some(namespace), _) if !is_matched(None) => format!("namespace {namespace}"),
        (_, None) => return Ok(()),
        _ if is_matched(selector) => return Ok(()),
        (Some(namespace), Some(selector)) => format!("{selector} in {namespace}"),
        (None, Some(selector)) => selector.to_string(),
    };
    Err(Failure::new(ExitCode::Error, format!("{message_start} {missing}")).hint(format!(
        "`k3sup-rs snapshot show {}` lists the kinds and namespaces",
        shell_words::quote(snapshot)
    )))
}

/// A request to compare a snapshot with another one, or with the running cluster.
#[derive(Clone, Debug, Default)]
pub struct DiffRequest {
    /// The first snapshot, as in [`ShowRequest::snapshot`].
    pub before: String,
    /// The second snapshot. `None` is the running cluster.
    pub after: Option<String>,
    /// The options for reading both.
    pub access: SnapshotAccess,
    /// The scope and detail of the comparison.
    pub options: DiffOptions,
}

/// The result of a comparison.
#[derive(Clone, Debug, Serialize)]
pub struct SnapshotDiff {
    /// The first snapshot.
    pub before: SnapshotOrigin,
    /// The second snapshot, or `None` for the running cluster.
    pub after: Option<SnapshotOrigin>,
    /// The revision of the second snapshot or of the cluster.
    pub after_revision: i64,
    /// The differences.
    #[serde(flatten)]
    pub diff: Diff,
}

/// Compares two states of a cluster. Two files on the control node need no inventory.
pub async fn diff(context: &Context, request: &DiffRequest) -> Result<SnapshotDiff, Failure> {
    let DiffRequest { before, after, access, options } = request;
    let names: Vec<_> = std::iter::once(before).chain(after).map(String::as_str).collect();
    let mut reader = SnapshotReader::new(context, access, &names)?;
    let before = reader.read(before).await?;
    let (after, (after_revision, contents)) = match after {
        Some(name) => {
            let after = reader.read(name).await?;
            (Some(after.origin.clone()), (after.origin.revision, after.contents))
        }
        None => (None, reader.read_live(before.contents.keyring()).await?),
    };
    let (namespace, selector) = (options.namespace.as_deref(), options.selector.as_ref());
    require_match(
        &[&before.contents, &contents],
        namespace,
        selector,
        "neither side has any",
        &request.before,
    )?;
    let diff = compare(&before.contents, &contents, options);
    Ok(SnapshotDiff { before: before.origin, after, after_revision, diff })
}
