//! The K3s settings that an inventory may put in `config`, for servers and for agents.
//!
//! K3s detects mismatched servers only when they join; this module does so before any host is
//! changed. An unlisted setting may belong to a newer K3s, so it is not an error: it is checked
//! against the K3s binary on the host (`playbooks/k3s/check-settings.yml`).

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

use crate::layout::{Role, ServerComponents};

/// Settings of servers and agents (k3s `pkg/cli/cmds/agent.go`).
const NODE: &[&str] = &[
    "debug",
    "v",
    "vmodule",
    "alsologtostderr",
    "bind-address",
    "node-label",
    "node-taint",
    "node-ip",
    "node-external-ip",
    "node-internal-dns",
    "node-external-dns",
    "resolv-conf",
    "flannel-iface",
    "flannel-conf",
    "flannel-cni-conf",
    "kubelet-arg",
    "kube-proxy-arg",
    "protect-kernel-defaults",
    "selinux",
    "lb-server-port",
    "private-registry",
    "airgap-extra-registry",
    "pause-image",
    "snapshotter",
    "container-runtime-endpoint",
    "docker",
    "default-runtime",
    "image-service-endpoint",
    "disable-default-registry-endpoint",
    "nonroot-devices",
    "vpn-auth",
    "vpn-auth-file",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "prefer-bundled-bin",
    "rootless",
    "enable-pprof",
];

/// Agent-only settings.
const AGENT: &[&str] = &["disable-apiserver-lb"];

/// Server-only settings (k3s `pkg/cli/cmds/server.go`).
const SERVER: &[&str] = &[
    "https-listen-port",
    "supervisor-port",
    "apiserver-port",
    "apiserver-bind-address",
    "advertise-address",
    "advertise-port",
    "tls-san",
    "tls-san-security",
    "cluster-cidr",
    "service-cidr",
    "service-node-port-range",
    "cluster-dns",
    "cluster-domain",
    "flannel-backend",
    "flannel-ipv6-masq",
    "flannel-external-ip",
    "egress-selector-mode",
    "servicelb-namespace",
    "write-kubeconfig-mode",
    "write-kubeconfig-group",
    "helm-job-image",
    "kube-apiserver-arg",
    "etcd-arg",
    "kube-controller-manager-arg",
    "kube-controller-arg",
    "kube-scheduler-arg",
    "kube-cloud-controller-manager-arg",
    "kube-cloud-controller-arg",
    "helm-controller-arg",
    "kine-tls",
    "etcd-expose-metrics",
    "etcd-disable-snapshots",
    "etcd-snapshot-name",
    "etcd-snapshot-schedule-cron",
    "etcd-snapshot-reconcile-interval",
    "etcd-snapshot-restrictions",
    "etcd-snapshot-retention",
    "etcd-snapshot-dir",
    "etcd-snapshot-compress",
    "etcd-s3",
    "etcd-s3-endpoint",
    "etcd-s3-endpoint-ca",
    "etcd-s3-skip-ssl-verify",
    "etcd-s3-insecure",
    "etcd-s3-access-key",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "etcd-s3-bucket",
    "etcd-s3-bucket-lookup-type",
    "etcd-s3-region",
    "etcd-s3-folder",
    "etcd-s3-retention",
    "etcd-s3-proxy",
    "etcd-s3-config-secret",
    "etcd-s3-timeout",
    "default-local-storage-path",
    "disable",
    "disable-scheduler",
    "disable-cloud-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "disable-helm-controller",
    "disable-apiserver",
    "disable-controller-manager",
    "disable-etcd",
    "disable-agent",
    "embedded-registry",
    "supervisor-metrics",
    "secrets-encryption",
    "secrets-encryption-provider",
    "system-default-registry",
];

/// Settings that k3sup-rs manages itself, each with a hint on what to do instead.
const MANAGED_SETTINGS: &[(&str, &str)] = &[
    ("node-name", "a node is named after its host in the inventory"),
    (
        "with-node-id",
        "a node is named after its host in the inventory, where names are already unique",
    ),
    ("token", "set the variable `token`"),
    ("token-file", "set the variable `token`"),
    ("agent-token", "set the variable `agent_token`"),
    ("agent-token-file", "set the variable `agent_token`"),
    ("server", "it is derived from the state of the servers; `api_endpoint` names a load balancer"),
    (
        "cluster-init",
        "it is derived from the state of the servers, so that no second cluster is created",
    ),
    ("cluster-reset", "a cluster reset is a one-time operation, not a setting"),
    ("cluster-reset-restore-path", "a restore is a one-time operation, not a setting"),
    ("datastore-endpoint", "set the variable `datastore_endpoint`"),
    ("datastore-cafile", "set the variable `datastore_cafile` to a file on the control node"),
    ("datastore-certfile", "set the variable `datastore_certfile` to a file on the control node"),
    ("datastore-keyfile", "set the variable `datastore_keyfile` to a file on the control node"),
    ("data-dir", "the data is in /var/lib/rancher/k3s; mount a file system there"),
    (
        "write-kubeconfig",
        "the kubeconfig is in /etc/rancher/k3s/k3s.yaml; `k3sup-rs kubeconfig` fetches it",
    ),
    ("write-kubeconfig-name", "use `k3sup-rs kubeconfig --context` to name the context"),
    (
        "log",
        "with a log file, K3s reports that it is ready at once, so a successful start proves \
         nothing",
    ),
    ("config", "k3sup-rs writes the configuration file itself"),
];

/// Settings that must be equal on all servers: those that K3s compares on join
/// (`CriticalControlArgs` in k3s `pkg/daemons/config/types.go`), and those that it does not compare
/// but that break a cluster if they differ.
const COMMON: &[&str] = &[
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "egress-selector-mode",
    "embedded-registry",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "https-listen-port",
    "secrets-encryption",
    "secrets-encryption-provider",
    "service-cidr",
    "supervisor-metrics",
];

/// The only packaged component that `disable` must list on all servers or on none. K3s compares
/// this entry (`disable-service-lb`) and no other in the list.
const COMMON_COMPONENT: &str = "servicelb";

/// Returns the settings that implement a `server_role` (K3s: "Managing Server Roles"), or `None`
/// for an unknown role.
pub fn settings_for_server_role(role: &str) -> Option<&'static [&'static str]> {
    match role {
        "all" => Some(&[]),
        "etcd" => Some(&["disable-apiserver", "disable-controller-manager", "disable-scheduler"]),
        "control-plane" => Some(&["disable-etcd"]),
        _ => None,
    }
}

/// Returns the components that a server with this `config` runs.
pub fn server_components(config: &Map<String, Json>) -> ServerComponents {
    let is_set = |key: &str| match config.get(key) {
        Some(Json::String(text)) => text.eq_ignore_ascii_case("true"),
        value => value == Some(&Json::Bool(true)),
    };
    ServerComponents { store: !is_set("disable-etcd"), api: !is_set("disable-apiserver") }
}

/// Validates the `config` of a host with `role`. Returns one message per problem.
pub fn check(role: Role, config: &Map<String, Json>) -> Vec<String> {
    config.keys().filter_map(|key| check_key(role, key)).collect()
}

fn check_key(role: Role, key: &str) -> Option<String> {
    let name = key.strip_suffix('+').unwrap_or(key);
    if let Some((_, hint)) = MANAGED_SETTINGS.iter().find(|(managed, _)| *managed == name) {
        return Some(format!("`{name}` cannot be set in `config`: {hint}"));
    }
    // Server settings are omitted from an agent's file, so that one `config` works for all hosts.
    let misplaced = role == Role::Server && AGENT.contains(&name);
    misplaced.then(|| format!("`{name}` is an agent setting"))
}

/// Returns the names of the known settings that `config` may contain.
pub fn setting_names() -> impl Iterator<Item = &'static str> {
    NODE.iter().chain(SERVER).chain(AGENT).copied()
}

/// Returns a warning if `name` is not a K3s setting that this program knows, with the closest known name.
pub fn unknown_setting_warning(name: &str) -> Option<String> {
    if setting_names()
        .chain(MANAGED_SETTINGS.iter().map(|(managed, _)| *managed))
        .any(|known| known == name)
    {
        return None;
    }
    let suggestion = k3sup_rs_core::yaml::did_you_mean(name, setting_names())
        .map(|closest| format!(": did you mean `{closest}`?"))
        .unwrap_or_default();
    Some(format!("`{name}` is not a K3s setting that this k3sup-rs knows{suggestion}"))
}

/// Returns the settings of `config` that apply to a node with `role`. An agent fails to start with
/// a server setting.
pub fn settings_for_role(role: Role, config: &Map<String, Json>) -> Map<String, Json> {
    let excluded: &[&str] = if role == Role::Agent { SERVER } else { AGENT };
    let applicable =
        config.iter().filter(|(key, _)| !excluded.contains(&key.strip_suffix('+').unwrap_or(key)));
    applicable.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Returns one message for each setting that must be equal on all servers but differs, listing the
/// servers and their values.
pub fn differences(servers: &[(&str, &Map<String, Json>)]) -> Vec<String> {
    let differs = |setting: &str, value: &dyn Fn(&Map<String, Json>) -> String| {
        let mut by_value: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (name, config) in servers {
            by_value.entry(value(config)).or_default().push(name);
        }
        if by_value.len() < 2 {
            return None;
        }
        let parts: Vec<String> = by_value
            .iter()
            .map(|(value, names)| format!("{value} on {}", names.join(", ")))
            .collect();
        Some(format!("`{setting}` must be equal on all servers: {}", parts.join("; ")))
    };
    let component = differs(&format!("disable: {COMMON_COMPONENT}"), &|config| {
        let disabled = list_items(setting_value(config, "disable"));
        let is_off = disabled.iter().any(|word| word == COMMON_COMPONENT);
        let word = if is_off { "set" } else { "not set" };
        word.to_owned()
    });
    let common = COMMON
        .iter()
        .filter_map(|key| differs(key, &|config| canonical(setting_value(config, key))));
    common.chain(component).collect()
}

/// Returns the value of a setting, which may be written as `key+` to append to the values from
/// other files.
fn setting_value<'a>(config: &'a Map<String, Json>, key: &str) -> Option<&'a Json> {
    config.get(key).or_else(|| config.get(&format!("{key}+")))
}

/// Normalizes a value so that comma-separated strings and lists compare equal, in any order.
fn canonical(value: Option<&Json>) -> String {
    if value.is_none_or(Json::is_null) {
        return "not set".to_owned();
    }
    let mut items = list_items(value);
    items.sort();
    items.join(",")
}

/// Returns the items of a list or of a comma-separated string.
fn list_items(value: Option<&Json>) -> Vec<String> {
    match value {
        None | Some(Json::Null) => Vec::new(),
        Some(Json::Array(items)) => items.iter().flat_map(split_commas).collect(),
        Some(other) => split_commas(other),
    }
}

fn split_commas(value: &Json) -> Vec<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.split(',').map(|word| word.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(value: Json) -> Map<String, Json> {
        match value {
            Json::Object(map) => map,
            other => panic!("{other} is not a mapping"),
        }
    }

    #[test]
    fn managed_and_misplaced_settings_are_reported() {
        for (role, config, expected) in [
            (Role::Server, json!({ "flannel-backend": "none", "tls-san+": ["x"] }), ""),
            (Role::Agent, json!({ "node-label": ["a=b"], "flannel-backend": "none" }), ""),
            (
                Role::Server,
                json!({ "helm-job-image": "x", "airgap-extra-registry": ["r"], "kube-controller-arg": ["a=b"] }),
                "",
            ),
            (
                Role::Agent,
                json!({ "with-node-id": true }),
                "`with-node-id` cannot be set in `config`: a node is named after its host \
                     in the inventory, where names are already unique",
            ),
            (Role::Server, json!({ "setting-of-a-newer-k3s": "x" }), ""),
            (
                Role::Server,
                json!({ "cluster-init": true }),
                "`cluster-init` cannot be set in `config`: it is derived from the state \
                     of the servers, so that no second cluster is created",
            ),
            (
                Role::Server,
                json!({ "disable-apiserver-lb": true }),
                "`disable-apiserver-lb` is an agent setting",
            ),
        ] {
            assert_eq!(check(role, &map(config)).join("\n"), expected);
        }
        assert!(check(Role::Server, &map(json!({ "log": "/x" })))[0].contains("ready at once"));
    }

    #[test]
    fn an_unknown_setting_gets_a_warning_with_a_suggestion() {
        assert_eq!(unknown_setting_warning("flannel-backend"), None);
        assert_eq!(unknown_setting_warning("data-dir"), None);
        let warning = |name| unknown_setting_warning(name).unwrap();
        assert!(warning("flanel-backend").ends_with("did you mean `flannel-backend`?"));
        assert!(warning("qwertyuiop").ends_with("that this k3sup-rs knows"));
    }

    #[test]
    fn agent_gets_only_agent_settings() {
        let config = map(json!({ "node-label": ["a=b"], "tls-san": ["x"], "etcd-arg+": ["y"] }));
        assert_eq!(settings_for_role(Role::Agent, &config), map(json!({ "node-label": ["a=b"] })));
        let profiled = map(json!({ "enable-pprof": true, "airgap-extra-registry": ["r"] }));
        assert_eq!(settings_for_role(Role::Agent, &profiled), profiled);
        assert_eq!(settings_for_role(Role::Server, &config), config);
    }

    #[test]
    fn shared_server_settings_are_compared() {
        let one = map(json!({ "disable": ["traefik", "servicelb"], "cluster-dns": ["a", "b"] }));
        let same = map(json!({ "disable": "servicelb,traefik", "cluster-dns": "b,a" }));
        let other = map(json!({ "disable": ["traefik"], "node-label": ["x"] }));
        assert_eq!(differences(&[("s1", &one), ("s2", &same)]), Vec::<String>::new());
        assert_eq!(
            differences(&[("s1", &one), ("s2", &same), ("s3", &other)]),
            [
                "`cluster-dns` must be equal on all servers: a,b on s1, s2; not set on s3",
                "`disable: servicelb` must be equal on all servers: not set on s3; set on s1, s2",
            ]
        );
    }

    #[test]
    fn server_components_follow_from_settings() {
        for (role, store, api) in
            [("all", true, true), ("etcd", true, false), ("control-plane", false, true)]
        {
            let keys = settings_for_server_role(role).unwrap().iter();
            let config = keys.map(|key| ((*key).to_owned(), Json::Bool(true))).collect();
            assert_eq!(check(Role::Server, &config), Vec::<String>::new());
            assert_eq!(server_components(&config), ServerComponents { store, api }, "{role}");
        }
        assert_eq!(settings_for_server_role("master"), None);
    }

    #[test]
    fn servers_may_differ_in_the_other_components_that_they_disable() {
        let one = map(json!({ "disable": ["traefik", "metrics-server"] }));
        let other = map(json!({ "disable+": "local-storage" }));
        assert_eq!(differences(&[("s1", &one), ("s2", &other)]), Vec::<String>::new());
    }

    #[test]
    fn no_setting_is_listed_twice() {
        let mut all: Vec<&str> = NODE.iter().chain(SERVER).chain(AGENT).copied().collect();
        all.extend(MANAGED_SETTINGS.iter().map(|(name, _)| *name));
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
        assert!(COMMON.iter().all(|name| SERVER.contains(name)));
    }
}
