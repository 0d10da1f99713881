//! Gives the nodes on empty hosts the names that they have in the snapshot, because their volumes
//! and pods select those names.

use k3sup_rs_cluster::restore::RestoreIntent;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Inventory, has_two_names};
use k3sup_rs_protocol::FileContent;
use k3sup_rs_protocol::layout::Distribution;
use serde::Deserialize;
use serde_json::json;

use super::servers::RestoreServers;
use crate::failures;
use crate::volume::placement::hosts;

/// The file below the first server's data directory from which a resumed restore gets the names.
pub(super) const RECORD_PATH: &str = "server/restored-nodes.json";

#[derive(Deserialize)]
struct Record {
    restore_id: String,
    /// The hosts whose nodes have their inventory names.
    hosts: Vec<String>,
}

/// Returns whether the inventory alone does not decide the name of each node.
pub(super) fn depend_on_snapshot(inventory: &Inventory) -> bool {
    inventory.distribution == Distribution::K3s
        && hosts(inventory).any(|host| has_two_names(&host.name, &host.vars))
}

/// Handles the `failure` to read the snapshot's nodes, and returns a note for the plan. Installed
/// servers show which kind of names the cluster uses.
pub(super) fn without_snapshot(
    failure: Failure,
    has_empty_server: bool,
) -> Result<String, Failure> {
    let failure = failures::prefixed("cannot read the names of the snapshot's nodes", failure);
    if !has_empty_server {
        return Ok(format!("{}; an empty agent is named as in `up`", failure.message));
    }
    Err(failure.hint(
        "remove that cause, or give each node the name that it has in the snapshot: add \
         `--node-name NAME` to its host's `extra_server_args` or `extra_agent_args`",
    ))
}

/// Keeps the `hosts` that need their inventory names on the first server.
pub(super) async fn save(
    servers: &mut RestoreServers<'_>,
    intent: &RestoreIntent,
    hosts: &[String],
) -> Result<(), Failure> {
    if hosts.is_empty() {
        return Ok(());
    }
    let text = json!({ "restore_id": intent.id, "hosts": hosts }).to_string();
    servers.get(&intent.first)?.write_file(RECORD_PATH, FileContent::Bytes(text.into())).await
}

/// Returns the hosts that an earlier run of `intent` has saved.
pub(super) async fn load(
    servers: &mut RestoreServers<'_>,
    intent: &RestoreIntent,
) -> Result<Vec<String>, Failure> {
    let Some(first) = servers.connected.iter_mut().find(|it| it.name == intent.first) else {
        return Ok(Vec::new());
    };
    let path = first.data_path(RECORD_PATH);
    let text = first.client.read_file(path).await?;
    Ok(decode(&text.unwrap_or_default(), &intent.id))
}

fn decode(text: &[u8], restore_id: &str) -> Vec<String> {
    let record = serde_json::from_slice::<Record>(text).ok();
    record.filter(|it| it.restore_id == restore_id).map_or_default(|it| it.hosts)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::error::ExitCode;

    use super::*;

    const FORMAT_1: &str = r#"{"restore_id":"1700000000-0a1b2c3d","hosts":["one","two"]}"#;

    #[test]
    fn a_resumed_restore_uses_only_its_own_names() {
        assert_eq!(decode(FORMAT_1.as_bytes(), "1700000000-0a1b2c3d"), ["one", "two"]);
        assert!(decode(FORMAT_1.as_bytes(), "1700000001-ffffffff").is_empty());
    }

    #[test]
    fn empty_servers_are_not_named_without_the_snapshot() {
        let failure = || Failure::new(ExitCode::HostFailed, "the download failed");
        assert!(without_snapshot(failure(), false).unwrap().contains("the download failed"));
        let hints = without_snapshot(failure(), true).unwrap_err().hints;
        assert!(hints.iter().any(|hint| hint.contains("--node-name")), "{hints:?}");
    }
}
