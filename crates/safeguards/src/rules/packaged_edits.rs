//! Keeps the restart of a K3s server from undoing the edits of K3s's own `ConfigMap` objects.
//!
//! Each server applies the files in its `manifests` directory again when it starts (K3s `pkg/deploy/controller.go`).

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use serde_json::Value as Json;

use super::{Intent, Observation, Verdict, all};
use crate::rules::RestartKind;

/// The keys that K3s's manifests have. It leaves other keys alone.
const RESET_KEYS: [&str; 5] = ["Corefile", "config.json", "helperPod.yaml", "setup", "teardown"];

const CONFIG_MAPS: &str =
    "/api/v1/namespaces/kube-system/configmaps?labelSelector=objectset.rio.cattle.io/hash";

/// Finds the edits that one of the restarting servers would undo.
pub(super) fn survive(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let applies = observation.is_k3s() && intent.restart != RestartKind::Outage;
    let servers = observation
        .targets()
        .filter(|(host, _)| applies && host.is_server() && intent.restarts(host));
    let (servers, mut problems) = (Vec::from_iter(servers), Vec::new());
    let maps = if servers.is_empty() { Vec::new() } else { observation.objects(CONFIG_MAPS)? };
    for (name, manifest) in maps.iter().filter_map(edited) {
        let skips = all(servers.iter().map(|(host, location)| {
            observation.exists(
                host,
                format!("{}/server/manifests/{manifest}.yaml.skip", location.layout.data_dir),
            )
        }))?;
        if !skips.contains(&false) {
            continue;
        }
        let message = format!(
            "the ConfigMap kube-system/{name} was edited with kubectl, but K3s resets it whenever a server starts"
        );
        let remedy = Remedy::manual(match name {
            "coredns" => {
                "put your entries into the ConfigMap kube-system/coredns-custom".to_owned()
            }
            _ => format!("create the file server/manifests/{manifest}.yaml.skip on each server"),
        });
        let problem = Problem::new(message, remedy.to("keep the edit"));
        problems.push(problem.accepted_as(Risk::LostEdits).nothing_changed());
    }
    Ok(problems)
}

/// Returns the names of `map` and of its manifest, if it comes from a file of K3s and kubectl has changed its data.
fn edited(map: &Json) -> Option<(&str, &str)> {
    let annotation = |name: &str| {
        map.pointer(&format!("/metadata/annotations/objectset.rio.cattle.io~1{name}"))?.as_str()
    };
    let is_edit = |entry: &Json| {
        let manager = entry.get("manager").and_then(Json::as_str).unwrap_or_default();
        let has_key = |key: &&str| entry.pointer(&format!("/fieldsV1/f:data/f:{key}")).is_some();
        manager.starts_with("kubectl") && RESET_KEYS.iter().any(has_key)
    };
    let is_edited = map.pointer("/metadata/managedFields")?.as_array()?.iter().any(is_edit);
    let names = (map.pointer("/metadata/name")?.as_str()?, annotation("owner-name")?);
    (is_edited && annotation("owner-gvk")?.ends_with("Kind=Addon")).then_some(names)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_data_that_kubectl_has_written_is_an_edit() {
        for (manager, key, expected) in [
            ("kubectl-edit", "f:Corefile", Some(("coredns", "dns"))),
            ("kubectl-edit", "f:notes", None),
            ("deploy@server1", "f:Corefile", None),
        ] {
            let map = json!({ "metadata": {
                "name": "coredns",
                "annotations": {
                    "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
                    "objectset.rio.cattle.io/owner-name": "dns",
                },
                "managedFields": [{ "manager": manager, "fieldsV1": { "f:data": { key: {} } } }],
            } });
            assert_eq!(edited(&map), expected, "{manager} {key}");
        }
    }
}
