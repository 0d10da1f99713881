//! Decides whether storage, or the access to it, would be lost together with the nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::{Host, Inventory, NodeSettings};
use k3sup_rs_safeguards::volumes::writes_file;
use k3sup_rs_template::Engine;
use k3sup_rs_volumes::{Server, Storage};
use serde_json::Value as Json;

use super::placement::{self, Placement, name_of};

/// The addresses that the cluster itself serves, each with its owner.
#[derive(Default)]
pub(crate) struct OwnAddresses(BTreeMap<IpAddr, String>);

impl OwnAddresses {
    pub(crate) fn new(inventory: &Inventory, placement: &Placement, services: &[Json]) -> Self {
        let (mut all, engine) = (Self::default(), Engine::new());
        for service in services {
            let owner = format!("the Service {} in this cluster", name_of(service));
            for list in ["/spec/clusterIPs", "/spec/externalIPs", "/status/loadBalancer/ingress"] {
                all.add_list(service.pointer(list), "ip", &owner);
            }
        }
        for node in &placement.nodes {
            let owner = format!("the node {}", name_of(node));
            all.add_list(node.pointer("/status/addresses"), "address", &owner);
        }
        for Host { name, vars, .. } in placement::hosts(inventory) {
            all.add(&configured_address(&engine, name, vars), &format!("the node {name}"));
            all.add(&NodeSettings::of(vars).api_vip().unwrap_or_default(), "a server");
        }
        all
    }

    /// Adds a list of addresses, or of objects that have one in `field`.
    fn add_list(&mut self, list: Option<&Json>, field: &str, owner: &str) {
        for item in list.and_then(Json::as_array).into_iter().flatten() {
            self.add(item.get(field).unwrap_or(item).as_str().unwrap_or_default(), owner);
        }
    }

    fn add(&mut self, address: &str, owner: &str) {
        self.0.extend(address.parse().ok().map(|it| (it, owner.to_owned())));
    }

    /// Names the part of the cluster that `server` is, if it is one.
    pub(crate) fn owner_of(&self, server: &Server) -> Option<&str> {
        let owner = server.addresses.iter().find_map(|it| self.0.get(it)).map(String::as_str);
        let is_service = server.name.split('.').skip(2).any(|it| it == "svc");
        owner
            .or(server.is_local.then_some("a node"))
            .or(is_service.then_some("a Service in this cluster"))
    }
}

/// The reason why a new host could not read a repository.
pub(crate) struct Exposure {
    pub(crate) reason: String,
    pub(crate) remedy: &'static str,
}

impl Exposure {
    /// Judges the `storage` of the repository on `host`.
    pub(crate) fn of(host: &Host, storage: &Storage, own: &OwnAddresses) -> Option<Self> {
        const MOVE: &str = "move `volume_backup.repository` to storage outside the cluster";
        let name = &host.name;
        if let Some(mount) = &storage.own_disk {
            let reason =
                format!("the repository of {name} is on its own disk, at {}", mount.display());
            return Some(Self { reason, remedy: MOVE });
        }
        if let Some((server, owner)) =
            storage.server.as_ref().and_then(|it| Some((&it.name, own.owner_of(it)?)))
        {
            let reason = format!("the repository of {name} is on {server}, which is {owner}");
            return Some(Self { reason, remedy: MOVE });
        }
        let engine = Engine::new();
        let is_absent = |path: &String| writes_file(&engine, &host.vars, path) == Some(false);
        let group = storage.files.iter().find(|group| group.iter().all(is_absent))?;
        Some(Self {
            reason: format!(
                "the repository of {name} needs {}, which only that host has",
                group.join(" or ")
            ),
            remedy: "add that file to `files` in the inventory",
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_server_is_part_of_the_cluster_by_its_address_or_name() {
        let mut own = OwnAddresses::default();
        own.add_list(Some(&json!([{ "ip": "192.0.2.7" }, "10.43.0.9"])), "ip", "minio");
        for (server, expected) in [
            (json!({ "addresses": ["192.0.2.7"] }), Some("minio")),
            (json!({ "addresses": ["10.43.0.9"] }), Some("minio")),
            (json!({ "is_local": true }), Some("a node")),
            (json!({ "name": "s3.store.svc.cluster.local" }), Some("a Service in this cluster")),
            (json!({ "name": "nas.svc.example.org", "addresses": ["192.0.2.8"] }), None),
        ] {
            assert_eq!(own.owner_of(&from_value(server).unwrap()), expected);
        }
    }
}
