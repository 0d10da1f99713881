//! Applies the manifests, and deletes the objects that have left them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_cluster::protocol::{ApiError, ApiVerb, Manifest};
use serde_json::Value as Json;

use super::ledger::{self, Entry, Fate};
use super::planning::unknown_kind;
use super::{Desired, apply_path, in_order, is_invalid};
use crate::Client;
use crate::client::{POLL_INTERVAL, retry};
use crate::discovery::Discovery;

/// The time that an early pass waits, which is enough for new definitions to be served.
const EARLY_PATIENCE: Duration = Duration::from_secs(5);

/// The time that an early pass waits for K3s to define `HelmChart`, which it does after its start.
const CHART_PATIENCE: Duration = Duration::from_secs(60);

/// Applies all objects, retrying for up to `timeout` those that depend on something else, such as a
/// webhook. Without a timeout, this is an early pass that applies what it can and deletes nothing.
pub(crate) async fn apply(
    client: &Client,
    manifests: &[Manifest],
    timeout: Option<Duration>,
) -> Result<(), ApiError> {
    let desired = in_order(manifests);
    let mut entries = retry(|| record(client, &desired)).await?;
    let started = Instant::now();
    let (mut pending, mut uids): (Vec<&Desired<'_>>, _) =
        (desired.iter().collect(), BTreeSet::new());
    while !pending.is_empty() {
        let mut discovery = Discovery::new(client);
        let mut failures = Vec::new();
        for desired in pending {
            match apply_object(client, &mut discovery, desired).await {
                Ok(object) => drop(uids.insert(ledger::uid(&object))),
                Err(error) => failures.push((desired, error)),
            }
        }
        let awaits_k3s = failures.iter().any(|(desired, _)| desired.name.kind == "HelmChart");
        let patience = if awaits_k3s { CHART_PATIENCE } else { EARLY_PATIENCE };
        let deadline = started + timeout.unwrap_or(patience);
        let is_hopeless =
            failures.iter().all(|(_, error)| is_invalid(error)) || Instant::now() >= deadline;
        if is_hopeless && !failures.is_empty() {
            let lines: Vec<String> =
                failures.iter().map(|(desired, error)| desired.describe(error)).collect();
            return timeout.map_or(Ok(()), |_| Err(ApiError::other(lines.join("\n"))));
        }
        pending = failures.into_iter().map(|(desired, _)| desired).collect();
        if !pending.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    if timeout.is_none() {
        return Ok(());
    }
    let is_wanted = |entry: &Entry| desired.iter().any(|other| other.name == entry.name);
    let mut discovery = Discovery::new(client);
    for entry in entries.iter().rev().filter(|entry| !is_wanted(entry)) {
        if let Fate::Delete(path) = ledger::fate(client, &mut discovery, entry, &uids).await? {
            // A Job would orphan its pods by default.
            client.delete(&format!("{path}?propagationPolicy=Background")).await?;
        }
    }
    entries.retain(is_wanted);
    ledger::write(client, &entries).await
}

/// Adds the objects to the ledger before they are created, so that a killed run loses none.
async fn record(client: &Client, desired: &[Desired<'_>]) -> Result<Vec<Entry>, ApiError> {
    let recorded = ledger::read(client).await?;
    let mut entries = recorded.clone();
    let mut discovery = Discovery::new(client);
    for Desired { name, .. } in desired {
        if let Some(entry) = entries.iter_mut().find(|entry| entry.name.is_same(name)) {
            entry.name = name.clone();
            continue;
        }
        let exists = match discovery.path(name).await? {
            Some(path) => client.find::<Json>(&path).await?.is_some(),
            None => false,
        };
        entries.push(Entry { name: name.clone(), created: !exists });
    }
    if entries != recorded {
        ledger::write(client, &entries).await?;
    }
    Ok(entries)
}

async fn apply_object(
    client: &Client,
    discovery: &mut Discovery<'_>,
    desired: &Desired<'_>,
) -> Result<Json, ApiError> {
    let path = discovery.path(&desired.name).await?.ok_or_else(|| unknown_kind(desired))?;
    client.write(ApiVerb::Apply, &apply_path(&path), &desired.object).await
}
