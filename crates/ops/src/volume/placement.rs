//! Matches the volumes of a cluster or of a snapshot with the inventory's hosts.

use k3sup_rs_backup::Contents;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::{Host, Inventory, has_two_names};
use k3sup_rs_kube::Client;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_template::Engine;
use k3sup_rs_volumes::Volume;
use serde_json::Value as Json;

use crate::kubernetes;

/// The claimed volumes, and the Nodes whose labels they select.
#[derive(Clone, Default)]
pub(crate) struct Placement {
    pub(crate) volumes: Vec<Volume>,
    pub(crate) nodes: Vec<Json>,
}

/// A host, and the local volumes that may have files on it.
pub(crate) struct HostVolumes<'a> {
    pub(crate) host: &'a Host,
    /// The name of its node, and of its repository.
    pub(crate) node: String,
    pub(crate) volumes: Vec<Volume>,
}

pub(crate) fn hosts(inventory: &Inventory) -> impl Iterator<Item = &Host> {
    inventory.hosts.iter().filter(|it| matches!(it.role, Some(Role::Server | Role::Agent)))
}

/// Returns whether the user's `name` means `claim`, which is `namespace/name`.
pub(super) fn has_name(claim: &str, name: &str) -> bool {
    claim == name || claim.split_once('/').is_some_and(|(_, own)| own == name)
}

pub(crate) fn name_of(object: &Json) -> &str {
    object.pointer("/metadata/name").and_then(Json::as_str).unwrap_or_default()
}

pub(crate) async fn objects(client: &Client, resource: &str) -> Result<Vec<Json>, Failure> {
    let list = client.list(&format!("/api/v1/{resource}")).await;
    list.map_err(|error| {
        Failure::new(ExitCode::HostFailed, format!("cannot list the {resource}: {error}"))
    })
}

impl Placement {
    pub(crate) async fn observe(
        inventory: &Inventory,
        connector: &InventoryConnector,
    ) -> Result<Self, Failure> {
        Self::read(&Box::pin(kubernetes::connect(inventory, connector)).await?).await
    }

    pub(crate) async fn read(client: &Client) -> Result<Self, Failure> {
        let volumes = objects(client, "persistentvolumes").await?;
        let volumes = Volume::all(&volumes, &objects(client, "persistentvolumeclaims").await?);
        Ok(Self { volumes, nodes: objects(client, "nodes").await? })
    }

    pub(crate) fn of_snapshot(contents: &Contents) -> Result<Self, Failure> {
        let all = |kind| -> Result<Vec<Json>, Failure> {
            let stored = contents.objects().iter().filter(|it| it.kind.is(kind));
            let undecodable = |reason| Failure::new(ExitCode::BadInput, reason);
            stored.map(|object| Ok(contents.decode(object).map_err(undecodable)?.json)).collect()
        };
        Ok(Self {
            volumes: Volume::all(&all("PersistentVolume")?, &all("PersistentVolumeClaim")?),
            nodes: all("Node")?,
        })
    }

    /// Keeps only the volumes of `claims`, each `namespace/name` or a unique name. Returns their full names.
    pub(super) fn select(&mut self, claims: &[String]) -> Result<Vec<String>, Failure> {
        self.volumes.retain(Volume::is_local_and_bound);
        let resolve = |name: &String| {
            let claims = self.volumes.iter().map(|it| it.claim.as_str());
            let found: Vec<_> = claims.filter(|it| has_name(it, name)).collect();
            let message = match found.as_slice() {
                [claim] => return Ok((*claim).to_owned()),
                [] => format!("no claim {name} is bound to a local volume"),
                _ => format!("several claims are named {name}: {}", found.join(", ")),
            };
            Err(Failure::new(ExitCode::BadInput, message)
                .hint("`k3sup-rs volume ls` lists the claims, and `k3sup-rs restore --namespace` brings back deleted ones"))
        };
        let names = claims.iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        self.volumes.retain(|it| names.is_empty() || names.contains(&it.claim));
        Ok(names)
    }

    /// Returns the local volumes that may have files on `node`, including released ones.
    pub(crate) fn on(&self, node: &str) -> Vec<Volume> {
        let object = self.nodes.iter().find(|it| name_of(it) == node).unwrap_or(&Json::Null);
        self.volumes
            .iter()
            .filter(|it| !it.path.is_empty() && it.may_be_on(node, object))
            .cloned()
            .collect()
    }

    /// Returns the name of the node on `host`. That of an adopted K3s may differ from the host's.
    pub(crate) fn node_of(&self, inventory: &Inventory, host: &Host) -> String {
        let address = Json::from(configured_address(&Engine::new(), &host.name, &host.vars));
        let is_adopted = |node: &&Json| {
            let mut addresses =
                node.pointer("/status/addresses").and_then(Json::as_array).into_iter().flatten();
            inventory.host(name_of(node)).is_none()
                && addresses.any(|it| it.get("address") == Some(&address))
        };
        let may_differ = inventory.distribution == Distribution::K3s
            && self.nodes.iter().all(|it| name_of(it) != host.name);
        self.nodes
            .iter()
            .find(is_adopted)
            .filter(|_| may_differ)
            .map_or(host.name.as_str(), name_of)
            .to_owned()
    }

    /// Returns the hosts that would be named after their machines, but have a Node under their inventory name.
    pub(crate) fn kept_names(&self, inventory: &Inventory) -> Vec<String> {
        let has_node = |host: &&Host| self.nodes.iter().any(|it| name_of(it) == host.name);
        hosts(inventory)
            .filter(|it| has_two_names(&it.name, &it.vars))
            .filter(has_node)
            .map(|it| it.name.clone())
            .collect()
    }

    /// Returns the names of the Nodes that none of the inventory's hosts has.
    pub(crate) fn nodes_without_hosts(&self, inventory: &Inventory) -> Vec<String> {
        let hosted: Vec<_> = hosts(inventory).map(|it| self.node_of(inventory, it)).collect();
        let names = self.nodes.iter().map(|it| name_of(it).to_owned());
        names.filter(|it| !hosted.contains(it)).collect()
    }

    /// Returns every node's host, with the bound claims whose files it may have.
    pub(crate) fn on_all_hosts<'a>(&self, inventory: &'a Inventory) -> Vec<HostVolumes<'a>> {
        let with_volumes = |host| {
            let node = self.node_of(inventory, host);
            let mut volumes = self.on(&node);
            volumes.retain(Volume::is_local_and_bound);
            HostVolumes { host, node, volumes }
        };
        hosts(inventory).map(with_volumes).collect()
    }

    /// Returns the hosts that may have the files of a bound claim.
    pub(crate) fn by_host<'a>(&self, inventory: &'a Inventory) -> Vec<HostVolumes<'a>> {
        let mut hosts = self.on_all_hosts(inventory);
        hosts.retain(|it| !it.volumes.is_empty());
        hosts
    }
}
