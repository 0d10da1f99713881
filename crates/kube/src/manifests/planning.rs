//! Compares the manifests with the cluster, by letting the API server apply them in a dry run.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _};
use k3sup_rs_cluster::protocol::{ApiError, ApiVerb, Manifest, ObjectChange, ObjectChangeKind};
use serde_json::Value as Json;

use super::display::{comparable, sides};
use super::ledger::{self, Fate};
use super::{Desired, apply_path, in_order, is_invalid};
use crate::discovery::Discovery;
use crate::{Client, escape};

/// The number of objects that are compared in parallel.
const CONCURRENCY: usize = 16;

/// A namespace that every cluster has, and whose objects a manifest is unlikely to collide with.
const EMPTY_NAMESPACE: &str = "kube-node-lease";

/// An object as it is, and the result of the dry run; `None` if its kind is not served.
type Comparison = Option<(Option<Json>, Result<Json, ApiError>)>;

/// Returns the objects that differ from the manifests, or have left them.
pub(crate) async fn plan(
    client: &Client,
    manifests: &[Manifest],
) -> Result<Vec<ObjectChange>, ApiError> {
    let (desired, entries) = (in_order(manifests), ledger::read(client).await?);
    let mut discovery = Discovery::new(client);
    let mut requests = Vec::new();
    for desired in &desired {
        requests.push(compare(client, desired, discovery.path(&desired.name).await?));
    }
    let comparisons: Vec<Comparison> =
        futures::stream::iter(requests).buffered(CONCURRENCY).try_collect().await?;

    let (mut changes, mut uids, mut changing_groups) =
        (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (desired, comparison) in desired.iter().zip(comparisons) {
        let group = desired.name.group();
        // An object cannot be validated before its definition has been applied.
        let is_checked = !changing_groups.contains(group);
        let (live, result) = comparison.unwrap_or_else(|| (None, Err(unknown_kind(desired))));
        uids.extend(live.as_ref().map(ledger::uid));
        let kind = match (&live, &result) {
            (_, Err(error)) if is_checked && is_invalid(error) => {
                ObjectChangeKind::Invalid(desired.describe(error))
            }
            (None, _) => ObjectChangeKind::Create,
            (Some(live), Ok(applied)) if comparable(live) == comparable(applied) => {
                if entries.iter().any(|entry| entry.name == desired.name) {
                    continue;
                }
                ObjectChangeKind::Record
            }
            (Some(_), _) => ObjectChangeKind::Update,
        };
        if desired.name.kind == "CustomResourceDefinition" && kind != ObjectChangeKind::Record {
            changing_groups.extend(desired.object.pointer("/spec/group").and_then(Json::as_str));
        }
        let applied = result.as_ref().ok().filter(|_| live.is_some()).unwrap_or(&desired.object);
        let (before, after) = sides(live.as_ref(), Some(applied), desired.manifest.is_secret);
        changes.push(ObjectChange { object: desired.name.to_string(), kind, before, after });
    }
    for entry in
        entries.iter().filter(|entry| !desired.iter().any(|other| other.name.is_same(&entry.name)))
    {
        let kind = match ledger::fate(client, &mut discovery, entry, &uids).await? {
            Fate::Forget => ObjectChangeKind::Record,
            Fate::Keep(reason) => ObjectChangeKind::Keep(reason.to_owned()),
            Fate::Delete(_) => ObjectChangeKind::Delete,
        };
        // The contents are not shown, because they may have been rendered from a secret.
        let before = (kind == ObjectChangeKind::Delete).then(|| format!("{}\n", entry.name));
        changes.push(ObjectChange { object: entry.name.to_string(), kind, before, after: None });
    }
    Ok(changes)
}

async fn compare(
    client: &Client,
    desired: &Desired<'_>,
    path: Option<String>,
) -> Result<Comparison, ApiError> {
    let Some(path) = path else { return Ok(None) };
    let live = client.find(&path).await?;
    let result = match dry_run(client, &path, &desired.object).await {
        Err(error) if error.is("NotFound") && !desired.name.namespace.is_empty() => {
            Err(error_in_other_namespace(client, desired, &path).await.unwrap_or(error))
        }
        result => result,
    };
    Ok(Some((live, result)))
}

async fn dry_run(client: &Client, path: &str, object: &Json) -> Result<Json, ApiError> {
    client.write(ApiVerb::Apply, &format!("{}&dryRun=All", apply_path(path)), object).await
}

/// Validates an object whose namespace does not exist yet, by trying it in one that always does.
async fn error_in_other_namespace(
    client: &Client,
    desired: &Desired<'_>,
    path: &str,
) -> Option<ApiError> {
    let own = format!("/namespaces/{}/", escape(&desired.name.namespace));
    let path = path.replacen(&own, &format!("/namespaces/{EMPTY_NAMESPACE}/"), 1);
    let mut object = desired.object.clone();
    *object.pointer_mut("/metadata/namespace")? = EMPTY_NAMESPACE.into();
    let error = dry_run(client, &path, &object).await.err()?;
    // The verdict of a webhook or a policy may depend on the namespace.
    let is_about_fields = error.is("Invalid") && !error.message.contains(" denied ");
    is_about_fields.then_some(error)
}

/// Returns the error for a kind that is not served. A group without a domain is one of Kubernetes'
/// own, to which nothing can add a kind later.
pub(super) fn unknown_kind(desired: &Desired<'_>) -> ApiError {
    let name = &desired.name;
    let message = format!("the cluster serves no kind {} in {}", name.kind, name.api_version);
    let reason = if name.group().contains('.') { "NotFound" } else { "Invalid" };
    ApiError { reason: Some(reason.to_owned()), message }
}
