//! The playbook variables that describe a K3s installed by another tool.

use std::collections::BTreeMap;

use k3sup_rs_core::secret::is_secret_name;
use k3sup_rs_protocol::k3s::installed::{K3sInstallation, Settings};
use k3sup_rs_template::Var;
use serde_json::json;

/// The settings that are never compared: the run decides how a node finds and joins its cluster,
/// and cluster secrets stay where they are.
const IGNORED_SETTINGS: [&str; 10] = [
    "agent-token",
    "cluster-init",
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "node-name",
    "server",
    "token",
    "token-file",
];

/// Returns the external datastore endpoint that an installation uses, if any.
pub(super) fn endpoint(installed: &K3sInstallation) -> Option<&str> {
    let endpoint = installed.setting("datastore-endpoint")?;
    (!endpoint.starts_with("sqlite")).then_some(endpoint)
}

/// Returns a host's `k3s_adopted`, `k3s_settings`, `k3s_server_url`, `k3s_has_agent_token`,
/// `k3s_command` and `k3s_environment` variables. `k3s_adopted` says whether the host has a K3s that
/// another tool installed (`adopted`); if not, it is the only variable. The last argument of
/// `Var::data` marks the value as secret.
pub(super) fn vars(adopted: Option<&K3sInstallation>) -> BTreeMap<String, Var> {
    let Some(adopted) = adopted else {
        return BTreeMap::from([("k3s_adopted".to_owned(), Var::Plain(false.into()))]);
    };
    let is_secret = |name: &String| is_secret_name(name) || name == "vpn-auth";
    let settings: Settings = adopted
        .settings
        .iter()
        .filter(|(name, _)| !IGNORED_SETTINGS.contains(&name.as_str()))
        .map(|(name, values)| (name.clone(), values.clone()))
        .collect();
    let has_secret = settings.keys().any(is_secret);
    let file = |(path, text): &(String, String)| json!({ "file": path, "text": text });
    let mut command = file(&adopted.command);
    if let Some(command) = command.as_object_mut() {
        command.insert("flags".to_owned(), json!(adopted.flags));
    }
    let has_secret_flag =
        adopted.flags.iter().any(|name| is_secret(name) || name == "datastore-endpoint");
    BTreeMap::from([
        ("k3s_has_agent_token".to_owned(), Var::Plain(adopted.has_agent_token().into())),
        ("k3s_adopted".to_owned(), Var::Plain(true.into())),
        ("k3s_server_url".to_owned(), Var::data(json!(adopted.setting("server")), false)),
        ("k3s_settings".to_owned(), Var::data(json!(settings), has_secret)),
        ("k3s_command".to_owned(), Var::data(command, has_secret_flag)),
        ("k3s_environment".to_owned(), Var::data(file(&adopted.environment), true)),
    ])
}
