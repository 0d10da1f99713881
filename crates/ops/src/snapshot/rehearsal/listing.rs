//! Checks that each object of a snapshot can be read.

use std::collections::BTreeSet;

use k3sup_rs_backup::{Contents, Kind, StoredObject};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_kube::discovery::{Discovery, ObjectName, version_path};
use k3sup_rs_kube::{Client, escape};
use k3sup_rs_protocol::ApiError;
use serde::{Deserialize, Serialize};

use super::RehearsalReport;

/// The kinds of which an API server deletes objects on its own when it starts.
const SELF_MANAGED: [&str; 4] =
    ["APIService", "FlowSchema", "IPAddress", "PriorityLevelConfiguration"];

/// The number of objects of one kind.
#[derive(Clone, Debug, Serialize)]
pub struct KindCount {
    /// The kind.
    pub kind: String,
    /// The number of objects in the snapshot.
    pub stored: usize,
    /// The number of those that the API server listed.
    pub listed: usize,
}

#[derive(Deserialize)]
struct ListedObject {
    metadata: ListedName,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct ListedName {
    #[serde(default)]
    namespace: String,
    name: String,
}

fn by_kind(contents: &Contents) -> impl Iterator<Item = (&StoredObject, &[StoredObject])> {
    let kinds = contents.objects().chunk_by(|one, other| one.kind == other.kind);
    kinds.filter_map(|objects| Some((objects.first()?, objects)))
}

/// Decrypts and decodes all objects, in place of an API server.
pub(super) fn decode_all(contents: &Contents, report: &mut RehearsalReport) {
    for (_, objects) in by_kind(contents) {
        let mut failures = objects.iter().filter_map(|it| Some((it, contents.decode(it).err()?)));
        if let Some((object, reason)) = failures.next() {
            let count = failures.count() + 1;
            let list = if contents.lacks_schema(object) {
                &mut report.warnings
            } else {
                &mut report.problems
            };
            list.push(format!(
                "cannot read {count} of {}, such as {object}: {reason}",
                objects.len()
            ));
        }
    }
}

/// Lists each kind of the snapshot, and compares the names.
pub(super) async fn list_all(
    client: &Client,
    contents: &Contents,
    report: &mut RehearsalReport,
) -> Result<(), Failure> {
    let mut discovery = Discovery::new(client);
    let preferred = discovery.preferred_versions().await.map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot list the API groups of the copy: {error}"))
    })?;
    for (first, objects) in by_kind(contents) {
        let kind = &first.kind;
        // The stored version needs no conversion webhook.
        let stored = contents.decode(first).ok().map(|it| ObjectName::of(&it.json).api_version);
        let is_of_group =
            |it: &&String| it.split_once('/').map_or("", |(group, _)| group) == kind.group;
        let versions = stored.iter().chain(preferred.iter().filter(is_of_group));
        let mut listed = 0;
        match list(client, &mut discovery, versions, kind).await {
            Ok(Some(names)) => {
                let is_missing = |object: &&StoredObject| {
                    let (namespace, name) = (object.namespace.clone(), object.name.clone());
                    !names.contains(&ListedName { namespace, name })
                };
                listed = objects.len() - objects.iter().filter(is_missing).count();
                let may_vanish =
                    kind.is_ephemeral() || SELF_MANAGED.iter().any(|name| kind.is(name));
                if let Some(missing) = objects.iter().find(is_missing).filter(|_| !may_vanish) {
                    report.problems.push(format!("the API server does not list {missing}"));
                }
            }
            Ok(None) => report.warnings.push(format!("the API server does not serve {kind}")),
            Err(error) if error.message.contains("conversion webhook") => {
                report
                    .warnings
                    .push(format!("{kind} needs its conversion webhook, and was not listed"));
            }
            Err(error) => {
                let own_reason =
                    objects.iter().find_map(|it| Some((it, contents.decode(it).err()?)));
                report.problems.push(match own_reason {
                    Some((object, reason)) => format!("cannot list {kind}: {object}: {reason}"),
                    None => format!("cannot list {kind}: {}", error.message),
                });
            }
        }
        report.kinds.push(KindCount { kind: kind.to_string(), stored: objects.len(), listed });
    }
    report.kinds.sort_by(|one, other| one.kind.cmp(&other.kind));
    Ok(())
}

/// Lists `kind` in the first of `versions` that serves it.
async fn list(
    client: &Client,
    discovery: &mut Discovery<'_>,
    versions: impl Iterator<Item = &String>,
    kind: &Kind,
) -> Result<Option<BTreeSet<ListedName>>, ApiError> {
    for version in versions {
        let resources = discovery.resources(version).await?;
        if let Some(resource) =
            resources.iter().find(|it| it.kind == kind.name || it.name == kind.name)
        {
            let path = format!("{}/{}", version_path(version), escape(&resource.name));
            let objects = client.list::<ListedObject>(&path).await?;
            return Ok(Some(objects.into_iter().map(|object| object.metadata).collect()));
        }
    }
    Ok(None)
}
