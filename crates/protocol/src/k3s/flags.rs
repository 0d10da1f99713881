//! The K3s settings that an inventory may put in `config`, for servers and for agents.
//!
//! K3s detects mismatched servers only when they join; this module does so before any host is
//! changed. An unlisted setting may belong to a newer K3s, so it is not an error: it is checked
//! against the K3s binary on the host (`playbooks/k3s/check-settings.yml`).

pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json};

pub(crate) use self::table::FLAGS;
use self::table::FlagStatus;
pub use self::table::{AgentSetting, Hazard, K3sFlag, K3sFlagType};
use crate::layout::{Role, ServerComponents};

/// The only packaged component that `disable` must list on all servers or on none. K3s compares
/// this entry (`disable-service-lb`) and no other in the list.
const COMMON_COMPONENT: &str = "servicelb";

/// Returns the flag called `name`, even if `config` must not contain it.
pub fn find(name: &str) -> Option<&'static K3sFlag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Returns the flag called `name` if `config` may contain it.
pub fn find_setting(name: &str) -> Option<&'static K3sFlag> {
    find(name).filter(|flag| flag.status == FlagStatus::Setting)
}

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
    let name = key.trim_suffix('+');
    let flag = find(name)?;
    if let FlagStatus::Managed(hint) = flag.status {
        return Some(format!("`{name}` cannot be set in `config`: {hint}"));
    }
    // Server settings are omitted from an agent's file, so that one `config` works for all hosts.
    let misplaced = role == Role::Server && flag.role == Some(Role::Agent);
    misplaced.then(|| format!("`{name}` is an agent setting"))
}

/// Returns the names of the known settings that `config` may contain.
pub fn setting_names() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().filter(|flag| flag.status == FlagStatus::Setting).map(|flag| flag.name)
}

/// Returns a warning if `name` is not a K3s setting that this program knows, with the closest known name.
pub fn unknown_setting_warning(name: &str) -> Option<String> {
    if find(name).is_some_and(|flag| flag.status != FlagStatus::Removed) {
        return None;
    }
    let suggestion = k3sup_rs_core::yaml::did_you_mean(name, setting_names())
        .map_or_default(|closest| format!(": did you mean `{closest}`?"));
    Some(format!("`{name}` is not a K3s setting that this k3sup-rs knows{suggestion}"))
}

/// Returns the settings of `config` that apply to a node with `role`. An agent fails to start with
/// a server setting.
pub fn settings_for_role(role: Role, config: &Map<String, Json>) -> Map<String, Json> {
    let only_role = |key: &str| find_setting(key.trim_suffix('+'))?.role;
    let applicable =
        config.iter().filter(|(key, _)| only_role(key).is_none_or(|only| only == role));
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
    let names: BTreeSet<&str> =
        FLAGS.iter().filter(|flag| flag.is_cluster_wide).map(|flag| flag.name).collect();
    let common = names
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
    fn each_flag_is_listed_once() {
        let names: BTreeSet<&str> = FLAGS.iter().map(|flag| flag.name).collect();
        assert_eq!(names.len(), FLAGS.len());
        assert!(FLAGS.iter().all(|flag| !flag.is_cluster_wide || flag.role == Some(Role::Server)));
    }
}
