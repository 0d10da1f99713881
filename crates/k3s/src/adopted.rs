//! Builds an inventory for an existing K3s cluster from the state of its nodes. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_protocol::k3s::flags::{self, K3sFlag, K3sFlagType};
use k3sup_rs_protocol::k3s::installed::{K3sInstallation, as_config};
use k3sup_rs_protocol::layout::Role;
use serde_json::{Map, Value as Json, json};

/// Settings that the inventory expresses through other variables, or that each run decides.
const EXPRESSED_ELSEWHERE: [&str; 13] = [
    "cluster-init",
    "datastore-endpoint",
    "disable-apiserver",
    "disable-controller-manager",
    "disable-etcd",
    "disable-scheduler",
    "node-ip",
    "node-label",
    "node-name",
    "node-taint",
    "server",
    "token",
    "token-file",
];

/// A node of the cluster.
#[derive(Clone, Debug, Default)]
pub struct AdoptedNode {
    /// The node name.
    pub name: String,
    /// Whether the node is a server.
    pub is_server: bool,
    /// The K3s version that the node runs.
    pub version: String,
    /// The node's address in the cluster.
    pub internal_ip: String,
    /// The inventory variables for connecting to the node's host.
    pub connection: Map<String, Json>,
    /// The K3s installation on the host; `None` if the host could not be inspected.
    pub installed: Option<K3sInstallation>,
    /// The host's default address.
    pub default_address: Option<String>,
}

/// The result of adopting a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AdoptedInventory {
    /// The inventory.
    pub inventory: Json,
    /// The secret settings that were left out of the inventory. New nodes do not get them
    /// automatically.
    pub secrets: BTreeSet<String>,
}

/// Builds the inventory of the cluster called `name`. `is_secret` identifies secret settings by
/// name.
pub fn inventory(
    name: &str,
    nodes: &[AdoptedNode],
    is_secret: impl Fn(&str) -> bool,
) -> AdoptedInventory {
    let mut vars = Map::new();
    vars.insert("cluster_name".to_owned(), name.into());
    vars.insert("distribution".to_owned(), "k3s".into());
    let nodes_with = |role: Role| {
        let is_server = role == Role::Server;
        nodes.iter().filter(move |node| node.is_server == is_server).collect::<Vec<&AdoptedNode>>()
    };
    let mut versions = nodes.iter().map(|node| node.version.as_str());
    let version = versions.next().filter(|first| versions.all(|other| other == *first));
    if let Some(version) = version {
        vars.insert("k3s_version".to_owned(), version.into());
    }
    vars.extend(api_endpoint_vars(nodes));
    let connection: Vec<&Map<String, Json>> = nodes.iter().map(|node| &node.connection).collect();
    let shared = common_entries(&connection);
    vars.extend(shared.clone());

    let mut adopted = AdoptedInventory::default();
    let mut children = Map::new();
    for (role, group) in [(Role::Server, "servers"), (Role::Agent, "agents")] {
        let nodes = nodes_with(role);
        if nodes.is_empty() {
            continue;
        }
        let mut hosts = Map::new();
        for node in &nodes {
            let mut node_vars = host_vars(node, &shared);
            if version.is_none() {
                node_vars.insert("k3s_version".to_owned(), node.version.as_str().into());
            }
            hosts.insert(
                node.name.clone(),
                if node_vars.is_empty() { Json::Null } else { node_vars.into() },
            );
        }
        let mut group_entry = Map::from_iter([("hosts".to_owned(), hosts.into())]);
        let config = config(role, &nodes, &is_secret, &mut adopted.secrets);
        if !config.is_empty() {
            group_entry.insert("vars".to_owned(), json!({ "config": config }));
        }
        children.insert(group.to_owned(), group_entry.into());
    }
    adopted.inventory = json!({ "all": { "vars": vars, "children": children } });
    adopted
}

impl AdoptedInventory {
    /// Returns the settings of `nodes` that are not in the inventory, each with the nodes that have it.
    ///
    /// They stay in force on those hosts, but a new node does not get them. [`AdoptedInventory::secrets`] are not
    /// repeated here.
    pub fn omitted_settings<'a>(
        &self,
        nodes: &'a [AdoptedNode],
    ) -> BTreeMap<&'a str, Vec<&'a str>> {
        let mut omitted: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for node in nodes {
            let group = if node.is_server { "servers" } else { "agents" };
            let config = self.inventory.pointer(&format!("/all/children/{group}/vars/config"));
            for name in node.installed.iter().flat_map(|installed| installed.settings.keys()) {
                let is_covered = config.is_some_and(|config| config.get(name).is_some())
                    || self.secrets.contains(name)
                    || EXPRESSED_ELSEWHERE.contains(&name.as_str());
                if !is_covered {
                    omitted.entry(name).or_default().push(&node.name);
                }
            }
        }
        omitted
    }
}

/// Returns the entries that are equal in all maps, except `ansible_host`.
fn common_entries(all: &[&Map<String, Json>]) -> Map<String, Json> {
    let Some((first, others)) = all.split_first() else { return Map::new() };
    let is_in_all = |(key, value): &(&String, &Json)| {
        *key != "ansible_host" && others.iter().all(|other| other.get(*key) == Some(value))
    };
    first.iter().filter(is_in_all).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns the API endpoint variables if nodes connect through an address that belongs to none of
/// them, such as a load balancer's.
fn api_endpoint_vars(nodes: &[AdoptedNode]) -> Map<String, Json> {
    let urls = nodes.iter().filter_map(|node| node.installed.as_ref()?.setting("server"));
    let parts = urls.filter_map(|url| {
        let rest = url.strip_prefix("https://")?.trim_end_matches('/');
        match rest.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => Some((host, port.parse().unwrap_or(6443))),
            _ => Some((rest, 443_u16)),
        }
    });
    let is_node_address = |host: &str| {
        let host = host.trim_matches(['[', ']']);
        nodes.iter().any(|node| {
            let ansible_host = node.connection.get("ansible_host").and_then(Json::as_str);
            host == node.name || host == node.internal_ip || ansible_host == Some(host)
        })
    };
    let mut vars = Map::new();
    if let Some((host, port)) = parts.into_iter().find(|(host, _)| !is_node_address(host)) {
        vars.insert("api_endpoint".to_owned(), host.trim_matches(['[', ']']).into());
        if port != 6443 {
            vars.insert("api_port".to_owned(), port.into());
        }
    }
    vars
}

fn host_vars(node: &AdoptedNode, shared: &Map<String, Json>) -> Map<String, Json> {
    let connection = node.connection.iter().filter(|(key, _)| !shared.contains_key(*key));
    let mut vars: Map<String, Json> =
        connection.map(|(key, value)| (key.clone(), value.clone())).collect();
    // Set `node_ip` if it differs from the default address, or from `ansible_host` when the host
    // could not be inspected.
    let default_address = match &node.installed {
        Some(_) => node.default_address.as_deref(),
        None => vars.get("ansible_host").and_then(Json::as_str),
    };
    if default_address != Some(node.internal_ip.as_str()) && !node.internal_ip.is_empty() {
        vars.insert("node_ip".to_owned(), node.internal_ip.as_str().into());
    }
    let is_enabled = |name| node.installed.as_ref().is_some_and(|installed| installed.is_on(name));
    if is_enabled("disable-apiserver") {
        vars.insert("server_role".to_owned(), "etcd".into());
    } else if is_enabled("disable-etcd") {
        vars.insert("server_role".to_owned(), "control-plane".into());
    }
    let settings = node.installed.as_ref().map(|installed| &installed.settings);
    for (setting, variable) in [("node-label", "node_labels"), ("node-taint", "node_taints")] {
        if let Some(values) = settings.and_then(|settings| settings.get(setting)) {
            vars.insert(variable.to_owned(), json!(values));
        }
    }
    vars
}

/// Returns the settings shared by all nodes of a role, so that new nodes get them too.
fn config(
    role: Role,
    nodes: &[&AdoptedNode],
    is_secret: &impl Fn(&str) -> bool,
    secrets: &mut BTreeSet<String>,
) -> Map<String, Json> {
    let installed = nodes.iter().filter_map(|node| node.installed.as_ref());
    let configs: Vec<Map<String, Json>> =
        installed.map(|installed| as_config(&installed.settings)).collect();
    let mut shared = common_entries(&configs.iter().collect::<Vec<_>>());
    shared.retain(|name, value| {
        let single_setting = Map::from_iter([(name.clone(), value.clone())]);
        let is_allowed = flags::check(role, &single_setting).is_empty();
        if is_allowed && is_secret(name) {
            secrets.insert(name.clone());
            return false;
        }
        let is_wildcard = matches!(value.as_str(), Some("0.0.0.0" | "::"));
        let is_per_node = |flag: &K3sFlag| {
            flag.is_per_node || (flag.value_type == K3sFlagType::Address && !is_wildcard)
        };
        is_allowed && !flags::find(name).is_some_and(is_per_node)
    });
    shared
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, is_server: bool, settings: &[(&str, &str)]) -> AdoptedNode {
        let last = name.chars().last().unwrap();
        let ip = format!("10.0.0.{last}");
        let settings =
            settings.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()]));
        AdoptedNode {
            name: name.to_owned(),
            is_server,
            version: "v1.30.1+k3s1".to_owned(),
            connection: Map::from_iter([
                ("ansible_host".to_owned(), ip.as_str().into()),
                ("ansible_user".to_owned(), "ops".into()),
            ]),
            default_address: Some(ip.clone()),
            internal_ip: ip,
            installed: Some(K3sInstallation {
                is_server,
                settings: settings.collect(),
                ..K3sInstallation::default()
            }),
        }
    }

    #[test]
    fn shared_settings_go_to_groups_and_others_to_hosts() {
        let common_entries = [("disable", "traefik"), ("token", "x"), ("etcd-s3-secret-key", "y")];
        let first =
            [&common_entries[..], &[("cluster-init", "true"), ("node-label", "a=b")]].concat();
        let second = [&common_entries[..], &[("server", "https://lb.lan:7443")]].concat();
        let mut offline = node("a3", false, &[]);
        offline.installed = None;
        offline.internal_ip = "192.168.0.3".to_owned();
        let nodes = [node("s1", true, &first), node("s2", true, &second), offline];
        let adopted = inventory("prod", &nodes, |name| name.ends_with("secret-key"));
        let expected = json!({ "all": {
            "vars": { "cluster_name": "prod", "distribution": "k3s", "k3s_version": "v1.30.1+k3s1",
                "api_endpoint": "lb.lan", "api_port": 7443, "ansible_user": "ops" },
            "children": {
                "servers": {
                    "hosts": { "s1": { "ansible_host": "10.0.0.1", "node_labels": ["a=b"] },
                        "s2": { "ansible_host": "10.0.0.2" } },
                    "vars": { "config": { "disable": ["traefik"] } },
                },
                "agents": { "hosts": {
                    "a3": { "ansible_host": "10.0.0.3", "node_ip": "192.168.0.3" } } },
            },
        } });
        assert_eq!(adopted.inventory, expected);
        assert_eq!(adopted.secrets, BTreeSet::from(["etcd-s3-secret-key".to_owned()]));
    }

    #[test]
    fn every_setting_is_in_the_inventory_or_reported() {
        let shared = [("newer-flag", "1"), ("data-dir", "/data"), ("bind-address", "10.0.0.1")];
        let first = [&shared[..], &[("kubelet-arg", "max-pods=9"), ("token", "x")]].concat();
        let nodes = [node("s1", true, &first), node("s2", true, &shared)];
        let adopted = inventory("x", &nodes, |_| false);
        let config = adopted.inventory.pointer("/all/children/servers/vars/config");
        assert_eq!(config, Some(&json!({ "newer-flag": "1" })));
        let expected = [
            ("bind-address", vec!["s1", "s2"]),
            ("data-dir", vec!["s1", "s2"]),
            ("kubelet-arg", vec!["s1"]),
        ];
        assert_eq!(adopted.omitted_settings(&nodes), BTreeMap::from(expected));
    }

    #[test]
    fn mixed_versions_are_set_per_host() {
        let mut nodes =
            [node("s1", true, &[("server", "https://10.0.0.2:6443")]), node("s2", true, &[])];
        nodes[1].version = "v1.31.0+k3s1".to_owned();
        let found = inventory("x", &nodes, |_| false).inventory;
        assert_eq!(found.pointer("/all/vars/k3s_version"), None);
        assert_eq!(found.pointer("/all/vars/api_endpoint"), None, "the address belongs to a node");
        let of_second = found.pointer("/all/children/servers/hosts/s2/k3s_version");
        assert_eq!(of_second, Some(&json!("v1.31.0+k3s1")));
    }
}
