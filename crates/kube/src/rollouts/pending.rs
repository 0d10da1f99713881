//! The `ConfigMap` that lists the pending rollouts. `docs/storage.md` has the format.

use std::collections::BTreeSet;

use k3sup_rs_protocol::{ApiError, ApiVerb};
use serde_json::{Value as Json, json};

use crate::Client;
use crate::client::retry;
use crate::json::text;
use crate::manifests::apply_path;

const PATH: &str = "/api/v1/namespaces/kube-system/configmaps/k3sup-rs-rollouts";

/// The contents of the `ConfigMap`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    /// The objects and releases that have not been seen to serve.
    pub(crate) pending: BTreeSet<String>,
    /// The containers that have missed an edit, each as an [`super::outdated::entry`].
    pub(crate) outdated: BTreeSet<String>,
}

impl Record {
    pub(crate) async fn read(client: &Client) -> Result<Self, ApiError> {
        Ok(decode(&client.find(PATH).await?.unwrap_or_default()))
    }
}

pub(crate) async fn read(client: &Client) -> Result<BTreeSet<String>, ApiError> {
    Ok(Record::read(client).await?.pending)
}

/// Adds the entries `pending`, and removes those in `finished`.
pub(crate) async fn record(
    client: &Client,
    pending: &BTreeSet<String>,
    finished: &BTreeSet<String>,
) -> Result<(), ApiError> {
    update(client, |record| record.pending = &(&record.pending | pending) - finished).await
}

/// Replaces the containers that have missed an edit.
pub(crate) async fn set_outdated(
    client: &Client,
    entries: &BTreeSet<String>,
) -> Result<(), ApiError> {
    update(client, |record| record.outdated.clone_from(entries)).await
}

async fn update(client: &Client, edit: impl Fn(&mut Record) + Sync) -> Result<(), ApiError> {
    retry(|| async {
        let recorded = Record::read(client).await?;
        let mut record = recorded.clone();
        edit(&mut record);
        if record == recorded {
            Ok(())
        } else if record == Record::default() {
            client.delete(PATH).await
        } else {
            client.write(ApiVerb::Apply, &apply_path(PATH), &encode(record)).await.map(drop)
        }
    })
    .await
}

fn decode(map: &Json) -> Record {
    let lines = |pointer: &str| text(map, pointer).lines().map(str::to_owned).collect();
    Record { pending: lines("/data/pending"), outdated: lines("/data/outdated") }
}

fn encode(Record { pending, outdated }: Record) -> Json {
    let lists = [("pending", pending), ("outdated", outdated)].into_iter();
    let data: Json = lists
        .filter(|(_, entries)| !entries.is_empty())
        .map(|(key, entries)| (key, Vec::from_iter(entries).join("\n")))
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": "k3sup-rs-rollouts", "namespace": "kube-system" },
        "data": data,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let stored: Json =
            serde_json::from_str(include_str!("fixtures/k3sup-rs-rollouts.json")).unwrap();
        let record = decode(&stored);
        assert_eq!(
            Vec::from_iter(&record.pending),
            ["Deployment shop/web", "Helm release shop/db", "Stranded DaemonSet shop/log"]
        );
        assert_eq!(encode(record), stored);
    }

    #[test]
    fn both_entries_for_the_pods_of_a_service_are_read() {
        for (stored, workload) in [
            (include_str!("fixtures/k3sup-rs-rollouts-service.json"), None),
            (
                include_str!("fixtures/k3sup-rs-rollouts-selection.json"),
                Some("Deployment shop/web"),
            ),
        ] {
            let pending = decode(&serde_json::from_str(stored).unwrap()).pending;
            let parsed = crate::rollouts::selections::parse(pending.first().unwrap());
            assert_eq!(parsed, Some(("Service shop/web", workload)));
        }
    }

    #[test]
    fn the_entry_of_a_closed_port_is_read_and_written() {
        let stored = include_str!("fixtures/k3sup-rs-rollouts-port.json");
        let pending = decode(&serde_json::from_str(stored).unwrap()).pending;
        let entry = pending.first().unwrap();
        assert_eq!(crate::rollouts::parse_port_entry(entry), Some(("Service shop/web", 80)));
        assert_eq!(*entry, crate::rollouts::port_entry("Service shop/web", 80));
    }

    #[test]
    fn outdated_containers_are_read_and_written() {
        let stored: Json =
            serde_json::from_str(include_str!("fixtures/k3sup-rs-rollouts-outdated.json")).unwrap();
        let record = decode(&stored);
        assert!(record.pending.contains(crate::rollouts::PACKAGED_DNS));
        assert_eq!(Vec::from_iter(&record.outdated), ["Secret shop/db containerd://5f2c"]);
        assert_eq!(encode(record), stored);
    }
}
