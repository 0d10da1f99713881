//! Keeps the cluster's own traffic away from the HTTP proxy in the node's environment.

use crate::node::config::ClusterNetwork;

/// Variables that override those which a component inherits.
pub(super) type Environment = Vec<(String, String)>;

/// Matches every URL that has an IP address instead of a name.
const ALL_ADDRESSES: &str = "0.0.0.0/0,::/0";

/// Returns the variables of a Kubernetes program. It reaches the store, pods and kubelets by
/// address, and the addresses of future nodes are unknown, so only names go through the proxy.
pub(super) fn for_kubernetes(network: &ClusterNetwork) -> Environment {
    environment(|name| std::env::var(name).ok(), "", &network.domain, ALL_ADDRESSES)
}

/// Returns the variables of containerd. As on K3s, those with its prefix apply to it alone.
pub(super) fn for_containerd(network: &ClusterNetwork) -> Environment {
    let networks = format!("{},{}", network.cluster_cidr, network.service_cidr);
    environment(|name| std::env::var(name).ok(), "CONTAINERD_", &network.domain, &networks)
}

fn environment(
    variable: impl Fn(&str) -> Option<String>,
    prefix: &str,
    domain: &str,
    networks: &str,
) -> Environment {
    // Go prefers the name in upper case, unless its value is empty.
    let setting = |name: &str| {
        let lower = name.to_lowercase();
        let names = [format!("{prefix}{name}"), format!("{prefix}{lower}"), name.to_owned(), lower];
        names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()))
    };
    let proxy = |name: &str| Some((name.to_owned(), setting(name)?));
    let mut environment: Environment =
        ["HTTP_PROXY", "HTTPS_PROXY"].into_iter().filter_map(proxy).collect();
    if !environment.is_empty() {
        let mut exempt = Vec::from_iter(setting("NO_PROXY"));
        exempt.push(format!(".svc,.{domain},{networks}"));
        environment.push(("NO_PROXY".to_owned(), exempt.join(",")));
    }
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(prefix: &str, variables: &[(&str, &str)]) -> Vec<String> {
        let variable = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        let resolved = environment(variable, prefix, "local", "10.42.0.0/16");
        resolved.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn the_cluster_is_added_to_the_users_exemptions() {
        assert_eq!(
            resolve("", &[("https_proxy", "p"), ("NO_PROXY", ""), ("no_proxy", ".lan")]),
            ["HTTPS_PROXY=p", "NO_PROXY=.lan,.svc,.local,10.42.0.0/16"]
        );
    }

    #[test]
    fn containerd_can_have_a_proxy_of_its_own() {
        let own = ("CONTAINERD_https_proxy", "own");
        assert!(resolve("", &[own]).is_empty());
        assert_eq!(resolve("CONTAINERD_", &[("HTTPS_PROXY", "p"), own])[0], "HTTPS_PROXY=own");
    }
}
