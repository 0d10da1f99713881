//! Makes a kubeconfig work with an address that the servers' certificate lacks, such as a DNS name or the
//! public address of a NAT gateway.
//!
//! K3s certifies only the configured names and the addresses of its nodes
//! (`pkg/cluster/address_controller.go`). Adding a name would restart every server.

use k3sup_rs_inventory::{Host, NodeSettings};
use k3sup_rs_protocol::Facts;
use serde_json::Value as Json;

/// A name that the certificate of every K3s server has (`pkg/cluster/https.go`).
const CERTIFIED_BY_K3S: &str = "kubernetes";

/// The same for the built-in node, whose certificate lacks the names of the API's Service.
const CERTIFIED_BY_BUILT_IN: &str = "localhost";

/// Returns the inventory's names for the certificate. The facts of an adopted server lack them.
fn inventory_names(settings: NodeSettings<'_>) -> String {
    let single = [
        settings.api_endpoint(),
        settings.loadbalancer_address(),
        settings.api_vip(),
        settings.config_text("tls-san"),
    ];
    [settings.tls_san(), settings.node_ip(), single.into_iter().flatten().collect()]
        .concat()
        .join(",")
}

/// Sets `tls-server-name` in `kubeconfig`, if the certificate of `host` may not match `url`.
pub(super) fn set_if_needed(kubeconfig: &mut Json, url: &str, host: &Host, facts: &Facts) {
    let k3s = facts.k3s.iter().find(|installed| installed.is_server);
    let setting = |name: &str| k3s?.settings.get(name).map(|values| values.join(","));
    let lists = [
        Some("localhost,127.0.0.1,::1".to_owned()),
        setting("tls-san"),
        setting("node-external-ip"),
        setting("node-ip").or_else(|| facts.default_address.clone()),
        Some(inventory_names(host.settings())),
    ];
    let mut names = lists.iter().flatten().flat_map(|list| list.split(','));
    if let Ok(url) = reqwest::Url::parse(url)
        && let Some(address) = url.host_str()
        && !names.any(|name| name.eq_ignore_ascii_case(address.trim_matches(['[', ']'])))
        && let Some(Json::Object(cluster)) = kubeconfig.pointer_mut("/clusters/0/cluster")
    {
        let name = if k3s.is_some() { CERTIFIED_BY_K3S } else { CERTIFIED_BY_BUILT_IN };
        cluster.insert("tls-server-name".to_owned(), name.into());
    }
}
