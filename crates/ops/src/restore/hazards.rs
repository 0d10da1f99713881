//! The harm that a restore of K3s does besides reverting data.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_node::node::snapshots::api::rfc3339;
use k3sup_rs_protocol::layout::Distribution;
use serde_json::Value as Json;

use super::check::UNTOUCHED;
use super::job::RestoreJob;
use super::servers::RestoreServers;
use super::source::SelectedSnapshot;
use crate::operation::OperationSpec;
use crate::snapshot::s3_checks::Folder;

/// K3s takes its CAs from the datastore, so the certificates that a rotation has revoked would count again.
pub(super) fn old_cas(job: &RestoreJob<'_>, snapshot: &SelectedSnapshot) -> Option<Problem> {
    let rotated = job.operation.envelope.last_start_of(OperationSpec::ROTATE_CA)?;
    let is_older = snapshot.view.created_unix_s <= rotated;
    (is_older && job.inventory.distribution == Distribution::K3s).then(|| {
        let message = format!(
            "the CAs were rotated at {}, and K3s would return to those of the snapshot",
            rfc3339(rotated)
        );
        let remedy = Remedy::run("snapshot ls").to("find a later snapshot");
        Problem::new(message, remedy).unchanged(UNTOUCHED).accepted_as(Risk::OldCas)
    })
}

/// Servers at other addresses than the snapshot's may be a drill beside the original.
pub(super) fn shared_folder(
    servers: &RestoreServers<'_>,
    snapshot: &SelectedSnapshot,
    Folder { url, .. }: &Folder,
) -> Option<Problem> {
    let own: Vec<&String> = servers.connected.iter().flat_map(|it| &it.facts.addresses).collect();
    let former = other_servers(&snapshot.volumes.nodes, &own)?.join(", ");
    let message = format!(
        "the snapshot's servers were at {former}; if they still run, the restored cluster would delete their snapshots in {url}"
    );
    Some(drill_in_folder(message, url))
}

/// A snapshot whose servers cannot be read may be that of such an original too.
pub(super) fn unknown_servers(reason: &str, Folder { url, .. }: &Folder) -> Problem {
    let message = format!(
        "the snapshot's servers cannot be read ({reason}); if they are other hosts and still run, the restored cluster would delete their snapshots in {url}"
    );
    drill_in_folder(message, url)
}

fn drill_in_folder(message: String, url: &str) -> Problem {
    let separate = format!("set another `snapshot.s3.folder`, and restore the snapshot {url}/NAME");
    let refusal = Problem::new(message, Remedy::manual(separate).when("this is a drill"));
    refusal.unchanged(UNTOUCHED).accepted_as(Risk::SharedFolder)
}

/// Returns the addresses of the servers among `nodes`, if there are any and none is among `own`.
fn other_servers<'a>(nodes: &'a [Json], own: &[&String]) -> Option<Vec<&'a str>> {
    let is_server =
        |node: &&Json| node.pointer("/metadata/labels/node-role.kubernetes.io~1etcd").is_some();
    let lists =
        nodes.iter().filter(is_server).filter_map(|it| it.pointer("/status/addresses")?.as_array());
    let internal = lists.flatten().filter(|it| it.get("type").is_some_and(|it| it == "InternalIP"));
    let addresses: Vec<&str> = internal.filter_map(|it| it.get("address")?.as_str()).collect();
    let is_own = |address: &&str| own.iter().any(|it| it == address);
    (!addresses.is_empty() && !addresses.iter().any(is_own)).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_server_at_its_old_address_shows_that_the_original_is_gone() {
        let node = |role: &str, address: &str| {
            let labels = json!({ format!("node-role.kubernetes.io/{role}"): "true" });
            let addresses = json!([{ "type": "InternalIP", "address": address }]);
            json!({ "metadata": { "labels": labels }, "status": { "addresses": addresses } })
        };
        let nodes =
            [node("etcd", "192.0.2.1"), node("etcd", "192.0.2.2"), node("worker", "192.0.2.9")];
        let others = |own: &str| other_servers(&nodes, &[&own.to_owned()]);
        assert_eq!(others("192.0.2.2"), None);
        assert_eq!(others("192.0.2.9"), Some(vec!["192.0.2.1", "192.0.2.2"]));
    }
}
