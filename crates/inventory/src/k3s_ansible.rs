//! Translates the variables of k3s-ansible inventories to this program's variables, and follows that
//! project's conventions for groups and node names.
//!
//! The translations are lazy, like the variables themselves, and exist for every command. For the
//! cluster commands, `variables` then validates the settings and merges them into `config`.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::{Value as Json, json};

use super::model::{Host, Inventory};
use super::names::node_name_problem;
use super::resolve::{ROLE_GROUPS, role_group};
use super::tree::GroupTree;

/// The group that contains all hosts in a k3s-ansible inventory.
pub(super) const GROUP: &str = "k3s_cluster";

/// The variable that holds the `node-name` from a host's flags or settings.
pub const GIVEN_NODE_NAME: &str = "k3sup_given_node_name";

/// The variables that name the group of a role.
const GROUP_VARIABLES: [(Role, &str); 3] = [
    (Role::Server, "server_group"),
    (Role::Server, "group_name_master"),
    (Role::Agent, "agent_group"),
];

/// Variables specific to k3s-ansible (from its `inventory-sample.yml`).
const MARKER_VARIABLES: [&str; 8] = [
    "agent_config_yaml",
    "airgap_dir",
    "extra_agent_args",
    "extra_server_args",
    "extra_service_envs",
    "registries_config_yaml",
    "server_config_yaml",
    "use_external_database",
];

/// A filter that drops the node's name and the join settings, which the run writes itself.
const DROP_JOIN_SETTINGS: &str = "rejectattr('key', 'in', ['token', 'token-file', 'server', 'cluster-init', 'datastore-endpoint', 'node-name'])";

/// The native variables, each with its name in one of the two k3s-ansible projects.
pub(super) const ALIASES: [(&str, &str); 7] = [
    ("cluster_name", "cluster_context"),
    ("token", "k3s_token"),
    ("firewall", "manage_firewall"),
    ("k3s_bin_dir", "airgap_dir"),
    ("k3s_env", "extra_service_envs"),
    ("k3s_registries", "registries_config_yaml"),
    ("k3s_registries", SWITCHED_REGISTRIES),
];

/// The alias that counts only if [`REGISTRIES_SWITCH`] is true.
const SWITCHED_REGISTRIES: &str = "custom_registries_yaml";
const REGISTRIES_SWITCH: &str = "custom_registries";

/// Iterates over the aliases of the variable `native`, the preferred one first.
pub(super) fn aliases_of(native: &str) -> impl Iterator<Item = &'static str> {
    ALIASES.iter().filter(move |(name, _)| *name == native).map(|(_, alias)| *alias)
}

/// Returns whether `name` is a valid node name, other than an IP address.
pub fn can_name_node(name: &str) -> bool {
    node_name_problem(name).is_none() && name.parse::<std::net::IpAddr>().is_err()
}

/// Returns whether a new K3s node on the host `name` gets the machine's host name. It does if `name`
/// is only an address, and in the inventories of k3s-ansible, which passes K3s no name.
pub fn is_named_by_hostname(name: &str, vars: &Vars) -> bool {
    let has_group =
        matches!(vars.get("groups"), Some(Var::Plain(groups)) if groups.get(GROUP).is_some());
    vars.get(GIVEN_NODE_NAME).is_none() && (has_group || name.parse::<std::net::IpAddr>().is_ok())
}

/// Returns whether the node on the host `name` may be named after its machine or after the inventory.
pub fn has_two_names(name: &str, vars: &Vars) -> bool {
    is_named_by_hostname(name, vars) && can_name_node(name)
}

/// Returns the value of the variable `name` on `host`, if it is text that needs no facts.
pub(super) fn text_of(host: &Host, name: &str) -> Option<String> {
    host.vars.get(name)?;
    match Engine::new().evaluate(&json!(format!("{{{{ {name} }}}}")), &host.vars).ok()?.value {
        Json::String(text) => Some(text),
        _ => None,
    }
}

/// Returns the inventory's groups with the roles that variables such as `server_group` assign, if
/// they fill a role that has no hosts.
pub(super) fn with_named_groups(inventory: &Inventory) -> Option<BTreeMap<String, Vec<String>>> {
    inventory.groups.get(GROUP)?;
    let mut groups: Option<BTreeMap<String, Vec<String>>> = None;
    for (role, variable) in GROUP_VARIABLES {
        let names: BTreeSet<String> =
            inventory.hosts.iter().filter_map(|host| text_of(host, variable)).collect();
        // Hosts that disagree belong to several clusters, which must not be merged.
        let name = names.first().filter(|_| names.len() == 1);
        if let Some(hosts) = name.and_then(|name| inventory.groups.get(name))
            && inventory.with_role(role).next().is_none()
        {
            let groups = groups.get_or_insert_with(|| inventory.groups.clone());
            groups.insert(role_group(role).to_owned(), hosts.clone());
            for (role, _) in ROLE_GROUPS {
                groups.entry(role_group(role).to_owned()).or_default();
            }
        }
    }
    groups
}

/// Returns the native variables that a host's k3s-ansible variables imply. Extra variables are
/// translated too, but only the files decide whether the inventory was written for k3s-ansible.
pub(super) fn translate_vars(
    tree: &GroupTree,
    host_vars: &Vars,
    extra: &BTreeMap<String, Var>,
    is_server: bool,
) -> BTreeMap<String, Var> {
    let has_marker = MARKER_VARIABLES.iter().any(|name| host_vars.get(name).is_some());
    if !has_marker && !tree.groups.contains_key(GROUP) {
        return BTreeMap::new();
    }
    let get = |name: &str| extra.get(name).or_else(|| host_vars.get(name));
    let is_set = |name: &&str| get(name).is_some();
    let mut native_vars = BTreeMap::from([("distribution".to_owned(), Var::Plain("k3s".into()))]);
    for (name, alias) in ALIASES {
        let var = match get(alias) {
            Some(_) if alias == SWITCHED_REGISTRIES => Var::Template(json!(format!(
                "{{{{ {alias} if {REGISTRIES_SWITCH} | default(false) | bool else none }}}}"
            ))),
            Some(var) => var.clone(),
            None => continue,
        };
        native_vars.entry(name.to_owned()).or_insert(var);
    }
    let mut set = |name: &str, template: &str| {
        native_vars.insert(name.to_owned(), Var::Template(json!(template)));
    };
    let (yaml, args) = if is_server {
        ("server_config_yaml", "extra_server_args")
    } else {
        ("agent_config_yaml", "extra_agent_args")
    };
    if is_set(&yaml) || is_set(&args) {
        let merged_settings = format!(
            "({yaml} | default('{{}}') | from_yaml | default({{}}, true) \
             | combine([{args} | default('')] | flatten | join(' ') | k3s_settings))"
        );
        set(
            "config",
            &format!(
                "{{{{ {merged_settings} | dict2items | {DROP_JOIN_SETTINGS} | list | items2dict }}}}"
            ),
        );
        if [yaml, args].iter().any(|name| get(name).is_some_and(mentions_datastore)) {
            set(
                "datastore_endpoint",
                &format!("{{{{ {merged_settings}['datastore-endpoint'] }}}}"),
            );
        }
    }
    // The k3s-ansible playbooks always become root, while ours do so only if the inventory enables
    // it.
    let user = host_vars.get("ansible_user");
    if user.is_some_and(|user| !matches!(user, Var::Template(value) if value == "root")) {
        native_vars.insert("ansible_become".to_owned(), Var::Plain(true.into()));
    }
    native_vars.retain(|name, _| host_vars.get(name).is_none());
    native_vars
}

fn mentions_datastore(var: &Var) -> bool {
    let text = match var {
        Var::Template(value) | Var::Plain(value) | Var::Sensitive { value, .. } => value.as_str(),
        Var::Secret(secret) => Some(secret.expose()),
        Var::Unknown => None,
    };
    text.is_some_and(|text| text.contains("datastore-endpoint"))
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::yaml::report;
    use k3sup_rs_protocol::layout::Distribution;

    use super::super::tests::{error_report, resolve_valid, value};
    use super::*;

    const SAMPLE: &str = r#"k3s_cluster:
  children:
    server:
      hosts: {192.0.2.11: , 192.0.2.12: , 192.0.2.13: }
    agent:
      hosts: {192.0.2.21: }
  vars:
    ansible_port: 22
    ansible_user: debian
    k3s_version: v1.31.12+k3s1
    token: changeme!
    api_endpoint: "{{ hostvars[groups['server'][0]]['ansible_host'] | default(groups['server'][0]) }}"
    extra_server_args: --disable traefik --token other --flannel-backend=none
    extra_agent_args: --node-label a=b
    extra_service_envs: ['HTTP_PROXY=http://p:1', A=b=c]
    cluster_context: homelab
    airgap_dir: ./my-airgap
    server_config_yaml: |
      write-kubeconfig-mode: "0644"
      cluster-init: true
    registries_config_yaml: |
      mirrors: {}
"#;

    #[test]
    fn sample_inventory_translates_to_k3s_settings() {
        let inventory = resolve_valid(SAMPLE);
        assert_eq!(inventory.distribution, Distribution::K3s);
        assert_eq!(inventory.cluster_name, "homelab");
        assert_eq!(inventory.with_role(Role::Server).count(), 3);
        let server = |expression: &str| value(&inventory, "192.0.2.12", expression);
        assert_eq!(server("api_endpoint"), "192.0.2.11");
        let config = json!({
            "write-kubeconfig-mode": "0644", "disable": ["traefik"], "flannel-backend": "none",
        });
        assert_eq!(server("config"), config);
        assert_eq!(server("k3s_env"), json!({ "HTTP_PROXY": "http://p:1", "A": "b=c" }));
        assert_eq!(server("k3s_bin_dir"), "./my-airgap");
        assert_eq!(server("k3s_registries"), "mirrors: {}\n");
        assert_eq!(server("datastore_endpoint is defined"), false);
        let agent = value(&inventory, "192.0.2.21", "config");
        assert_eq!(agent, json!({ "node-label": ["a=b"] }));
        let host = inventory.host("192.0.2.21").unwrap();
        assert_eq!(host.r#become.enabled, Some(true), "k3s-ansible playbooks become root");
    }

    #[test]
    fn datastore_endpoint_is_read_from_server_args() {
        let endpoint = "postgres://u:hunter2@db:5432/k3s";
        let text = format!(
            "server: {{hosts: {{s1: }}, vars: {{use_external_database: true, extra_server_args: '--datastore-endpoint={endpoint}'}}}}"
        );
        let inventory = resolve_valid(&text);
        assert_eq!(value(&inventory, "s1", "datastore_endpoint"), endpoint);
        assert_eq!(value(&inventory, "s1", "config"), json!({}));
        assert!(inventory.host("s1").unwrap().vars.get("extra_server_args").unwrap().is_secret());
    }

    /// Returns an inventory with the server `s1` and these `variables`.
    fn cluster(variables: &str) -> String {
        format!(
            "k3s_cluster: {{children: {{master: {{hosts: {{s1: }}}}}}, vars: {{{variables}}}}}\n"
        )
    }

    fn warnings(text: &str) -> String {
        report(&resolve_valid(text).warnings)
    }

    #[test]
    fn one_warning_lists_what_the_cluster_would_miss() {
        let text = warnings(&cluster(
            "apiserver_endpoint: 192.0.2.10, kube_vip_arp: true, system_timezone: UTC, \
             metal_lb_type: a, metal_lb_mode: b, metal_lb_ip_range: c, cilium_tag: a, \
             proxmox_lxc_configure: false, proxmox_lxc_ssh_user: a, extra_agent_args: --debug",
        ));
        let names = "`apiserver_endpoint`, `kube_vip_arp`, `metal_lb_*`, `system_timezone` have no";
        assert!(text.contains(names) && text.contains("set `api_vip`"), "{text}");
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    #[test]
    fn advice_ends_once_it_is_followed() {
        let endpoint = "apiserver_endpoint: 192.0.2.10, kube_vip_tag_version: a";
        for (variables, remedy) in [
            (endpoint, "api_vip: '{{ apiserver_endpoint }}'"),
            (endpoint, "api_endpoint: 192.0.2.10"),
            ("master_ip: 192.0.2.10", "api_endpoint: 192.0.2.10"),
            ("metal_lb_mode: layer2", "charts: [{name: metallb, chart: metallb}]"),
            ("cilium_iface: eth0, cilium_tag: a", "charts: [{name: cilium, chart: cilium}]"),
            ("proxy_env: {HTTP_PROXY: 'http://p:1'}", "k3s_env: '{{ proxy_env }}'"),
            ("node_name: a", "extra_server_args: '--node-name {{ node_name }}'"),
        ] {
            assert!(warnings(&cluster(variables)).contains("no effect"), "{variables}");
            let text = warnings(&cluster(&format!("{variables}, {remedy}")));
            assert!(!text.contains("no effect"), "{remedy}: {text}");
        }
        let other = warnings(&cluster(&format!("{endpoint}, api_vip: 192.0.2.99")));
        assert!(other.contains("`apiserver_endpoint` has no effect"), "{other}");
    }

    #[test]
    fn variables_can_name_the_groups_of_the_roles() {
        let inventory = resolve_valid(
            "k3s_cluster: {children: {brains: {hosts: {s1: }}, pis: {hosts: {a1: }}}, \
             vars: {server_group: brains, agent_group: pis}}",
        );
        let roles = ["s1", "a1"].map(|name| inventory.host(name).unwrap().role);
        assert_eq!(roles, [Some(Role::Server), Some(Role::Agent)]);
        assert_eq!(report(&inventory.warnings), "");
    }

    #[test]
    fn hosts_outside_the_group_do_not_join_by_accident() {
        assert_eq!(warnings(&(cluster("") + "proxmox: {hosts: {p1: }}")), "");
        assert_eq!(warnings(&(cluster("") + "servers: {children: {master: }}")), "");
        let error = error_report(&(cluster("") + "servers: {hosts: {nas: }}"));
        assert!(
            error.contains("`nas` is not in `k3s_cluster`, but the group `servers`"),
            "{error}"
        );
        assert!(warnings(&(cluster("") + "lb: {hosts: {l1: }}")).contains("`l1` is not in"));
    }

    #[test]
    fn a_node_name_is_taken_from_the_flags() {
        let inventory = resolve_valid(&cluster("extra_server_args: --node-name pi --debug"));
        assert_eq!(value(&inventory, "s1", GIVEN_NODE_NAME), "pi");
        assert_eq!(value(&inventory, "s1", "config"), json!({ "debug": true }));
    }

    #[test]
    fn native_variables_take_precedence() {
        let text = "k3s_cluster: {children: {server: {hosts: {s1: }}}, vars: {distribution: embedded, \
                    extra_server_args: --debug, config: {a: 1}}}";
        let inventory = resolve_valid(text);
        assert_eq!(inventory.distribution, Distribution::Embedded);
        assert_eq!(value(&inventory, "s1", "config"), json!({ "a": 1, "debug": true }));
        assert_eq!(resolve_valid("servers: {hosts: {s1: }}").distribution, Distribution::Embedded);
    }
}
