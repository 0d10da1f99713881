//! The arguments and files for which `cluster_audit` and `cluster_hardened` stand.
//!
//! They become part of `config` and `files`, so both distributions check, apply and undo them like the user's own.

use k3sup_rs_protocol::layout::{Layout, Role};
use serde_json::{Map, Value as Json, json};

use super::description::NodeKind;
use super::input::{as_list, scalar_text};

/// The variable with the entries that a node gets in addition to those of `files`.
pub const PROFILE_FILES: &str = "k3sup_profile_files";

/// The variables that select a profile.
pub(super) const PROFILES: [&str; 2] = ["cluster_audit", "cluster_hardened"];

const API_SERVER: &str = "kube-apiserver-arg";

/// The admission plugins of `cluster_hardened`.
const PLUGINS: [&str; 3] = ["NodeRestriction", "DenyServiceExternalIPs", "EventRateLimit"];

/// It is outside the node's directories, so that it outlasts a restore and a reset.
const AUDIT_LOG: &str = "/var/log/kube-audit.log";

/// The settings of a node.
#[derive(Clone, Copy)]
pub(super) struct Profile<'a> {
    pub(super) audits: bool,
    pub(super) is_hardened: bool,
    pub(super) node: NodeKind,
    /// The directory that acts as `/` on a lab host.
    pub(super) root: &'a str,
}

impl Profile<'_> {
    /// Adds the arguments that `config` does not have yet, and returns the files that they name.
    pub(super) fn apply(self, config: &mut Map<String, Json>) -> Vec<Json> {
        let Self { audits, is_hardened, node, root } = self;
        let directory = Layout::new(node.distribution, node.role, Some(root)).config_dir;
        let mut files = Vec::new();
        let mut file = |name: &str, content: &str| {
            let dest = format!("{directory}/k3sup-{name}.yaml");
            files.push(json!({ "dest": dest, "content": content }));
            dest
        };
        if is_hardened && node.role == Role::Server {
            add_plugins(config);
        }
        let mut add = |key: &str, name: &str, value: &str| add_argument(config, key, name, value);
        if audits && node.role == Role::Server {
            let policy = file("audit-policy", include_str!("profiles/audit-policy.yaml"));
            add(API_SERVER, "audit-policy-file", &policy);
            add(API_SERVER, "audit-log-path", &format!("{root}{AUDIT_LOG}"));
            add(API_SERVER, "audit-log-maxage", "30");
            add(API_SERVER, "audit-log-maxbackup", "10");
            add(API_SERVER, "audit-log-maxsize", "100");
        }
        if is_hardened && node.role == Role::Server {
            let admission = file("admission", include_str!("profiles/admission.yaml"));
            add(API_SERVER, "admission-control-config-file", &admission);
            add(API_SERVER, "service-account-extend-token-expiration", "false");
            add("kube-controller-manager-arg", "terminated-pod-gc-threshold", "1000");
        }
        if is_hardened {
            add("kubelet-arg", "pod-max-pids", "8192");
            add("kubelet-arg", "seccomp-default", "true");
        }
        files
    }
}

fn add_argument(config: &mut Map<String, Json>, key: &str, name: &str, value: &str) {
    edit_arguments(config, key, |arguments| {
        if arguments.iter().all(|argument| value_of(argument, name).is_none()) {
            // It comes first, so that the user's `name+=value` extends it.
            arguments.insert(0, format!("{name}={value}").into());
        }
    });
}

/// Enables [`PLUGINS`] beside the user's own, except for those that the user disables.
fn add_plugins(config: &mut Map<String, Json>) {
    const ENABLE: &str = "enable-admission-plugins";
    edit_arguments(config, API_SERVER, |arguments| {
        let [enabled, disabled] = [ENABLE, "disable-admission-plugins"].map(|name| {
            let lists = arguments.iter().filter_map(|argument| value_of(argument, name));
            lists.collect::<Vec<_>>().join(",")
        });
        let is_listed = |plugin| {
            [&enabled, &disabled].iter().any(|list| list.split(',').any(|listed| listed == plugin))
        };
        let mut plugins: Vec<_> =
            PLUGINS.into_iter().filter(|plugin| !is_listed(*plugin)).collect();
        plugins.extend(enabled.split(',').filter(|plugin| !plugin.is_empty()));
        arguments.retain(|argument| value_of(argument, ENABLE).is_none());
        arguments.insert(0, format!("{ENABLE}={}", plugins.join(",")).into());
    });
}

fn edit_arguments(config: &mut Map<String, Json>, key: &str, edit: impl FnOnce(&mut Vec<Json>)) {
    let appending = format!("{key}+");
    let key = if config.contains_key(&appending) { &appending } else { key };
    let given = config.get(key).filter(|value| !value.is_null());
    let mut arguments = given.map_or_default(|value| as_list(value).to_vec());
    edit(&mut arguments);
    config.insert(key.to_owned(), arguments.into());
}

/// Returns the value that `argument` gives to `name`, if it has that name.
fn value_of(argument: &Json, name: &str) -> Option<String> {
    let text = scalar_text(argument);
    let (own, value) = text.split_once('=').unwrap_or((&text, ""));
    (own.trim_start_matches('-') == name).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::{resolve_valid, value};
    use super::super::tests::k3s;
    use super::*;

    #[test]
    fn the_users_own_argument_wins_and_a_profile_implies_the_audit_log() {
        let variables = "cluster_hardened: yes\nconfig: {kube-apiserver-arg: audit-log-maxage=7}";
        let inventory = resolve_valid(&k3s(variables));
        let server = &inventory.servers().next().unwrap().name;
        let config = value(&inventory, server, "config");
        let arguments = as_list(&config[API_SERVER]).iter().map(scalar_text);
        let ages: Vec<_> = arguments.filter(|it| it.starts_with("audit-log-max")).collect();
        assert_eq!(ages, ["audit-log-maxsize=100", "audit-log-maxbackup=10", "audit-log-maxage=7"]);
        assert_eq!(as_list(&value(&inventory, server, PROFILE_FILES)).len(), 2);
    }

    #[test]
    fn the_users_admission_plugins_add_to_those_of_the_profile() {
        let own = [
            "--enable-admission-plugins=AlwaysPullImages",
            "disable-admission-plugins=EventRateLimit",
        ];
        let mut config = Map::from_iter([(API_SERVER.to_owned(), json!(own))]);
        add_plugins(&mut config);
        let enabled =
            "enable-admission-plugins=NodeRestriction,DenyServiceExternalIPs,AlwaysPullImages";
        assert_eq!(config[API_SERVER], json!([enabled, own[1]]));
    }
}
