//! Completes the manifests and the ledger with what only the cluster knows.

use k3sup_rs_protocol::{ApiError, ManifestSet};
use serde_json::Value as Json;

use super::ledger::{self, Ledger};
use super::normalizing::remove;
use super::{Desired, find, items, sorted, text, uid};
use crate::Client;
use crate::discovery::{Discovery, ObjectName};
use crate::rollouts::{failure_entry, pending};

/// Returns the objects to apply, in order, and the ledger. In both, a cluster-scoped object has no
/// namespace.
pub(super) async fn resolve<'a>(
    client: &Client,
    set: &'a ManifestSet,
) -> Result<(Vec<Desired<'a>>, Ledger), ApiError> {
    let parsed = set.manifests.iter().enumerate().map(|(index, manifest)| Desired {
        install_once: set.install_once.contains(&index),
        ..Desired::new(manifest)
    });
    let mut objects = sorted(parsed.collect());
    let mut ledger = Ledger::read(client, ledger::NAME).await?;
    forget_failed_jobs(client, &mut ledger).await?;
    let mut discovery = Discovery::new(client);
    for entry in &mut ledger.entries {
        if is_cluster_scoped(&mut discovery, &entry.name).await? {
            entry.name.namespace.clear();
        }
    }
    for desired in &mut objects {
        if is_cluster_scoped(&mut discovery, &desired.name).await? {
            desired.name.namespace.clear();
            remove(&mut desired.object, "/metadata", "namespace");
        }
        remove_missing_owners(client, &mut discovery, desired).await?;
    }
    Box::pin(super::chart_settings::complete(client, &mut discovery, &mut objects)).await?;
    Box::pin(super::handover::decide(client, &mut discovery, &mut objects, &ledger)).await?;
    Ok((objects, ledger))
}

/// Lets a Job that has failed run again, although it has removed itself like one that is done.
async fn forget_failed_jobs(client: &Client, ledger: &mut Ledger) -> Result<(), ApiError> {
    if ledger.entries.iter().all(|entry| entry.digest.is_none()) {
        return Ok(());
    }
    let pending = pending::read(client).await?;
    for entry in &mut ledger.entries {
        if failure_entry(&entry.name.qualified().to_string())
            .is_some_and(|it| pending.contains(&it))
        {
            entry.digest = None;
        }
    }
    Ok(())
}

async fn is_cluster_scoped(
    discovery: &mut Discovery<'_>,
    name: &ObjectName,
) -> Result<bool, ApiError> {
    let resources = discovery.resources(&name.api_version).await?;
    Ok(resources.iter().any(|resource| resource.kind == name.kind && !resource.namespaced))
}

/// Removes the references for which the garbage collector would delete an exported object.
async fn remove_missing_owners(
    client: &Client,
    discovery: &mut Discovery<'_>,
    desired: &mut Desired<'_>,
) -> Result<(), ApiError> {
    let mut existing = Vec::new();
    for reference in items(&desired.object, "/metadata/ownerReferences") {
        let owner = ObjectName {
            namespace: desired.name.namespace.clone(),
            name: text(reference, "/name").to_owned(),
            ..ObjectName::of(reference)
        };
        let live = find(client, discovery, &owner).await?;
        if live.is_some_and(|(_, live)| uid(&live) == text(reference, "/uid")) {
            existing.push(reference.clone());
        } else {
            desired.warnings.push(format!(
                "the reference to its owner {owner} is dropped, because this cluster has no such \
                 object with that UID"
            ));
        }
    }
    if existing.is_empty() {
        remove(&mut desired.object, "/metadata", "ownerReferences");
    } else if let Some(references) = desired.object.pointer_mut("/metadata/ownerReferences") {
        *references = Json::Array(existing);
    }
    Ok(())
}
