//! Refuses a node that lacks an address of an IP version that the pods have. K3s would exit at its
//! start (`pkg/agent/run.go`).

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::RunState;
use k3sup_rs_protocol::layout::{Role, external_installation};

use super::{K3S, value};

/// Agents get the pods' networks from the servers.
const NETWORKS: &str = "hostvars[groups.servers | first].config['cluster-cidr']";
const ADDRESSES: &str = "[(config | default({})) | dict2items | selectattr('key', 'match', 'node-ip') \
    | map(attribute='value') | list or node_ip] | flatten";

pub(super) fn check(run: &dyn RunState) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for (host, vars) in run.hosts_with_vars() {
        let (Some(facts), Some(role @ (Role::Server | Role::Agent))) = (host.facts, host.role)
        else {
            continue;
        };
        // An adopted node keeps its addresses.
        if host.is_read_only || external_installation(K3S, role, facts).is_some() {
            continue;
        }
        let text = |expression| value(run.engine(), &vars, expression).map(|it| it.0.to_string());
        let (Ok(networks), Ok(addresses)) = (text(NETWORKS), text(ADDRESSES)) else { continue };
        // A drop-in on the host may have both addresses.
        let installed = facts.k3s.iter().filter_map(|it| it.settings.get("node-ip")).flatten();
        let addresses = installed.fold(addresses, |all, address| all + address);
        problems.extend(missing_version(&networks, &addresses).map(|version| {
            format!("{}: `cluster-cidr` has an {version} network, but the node has no {version} address", host.name)
        }));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::new(ExitCode::BadInput, problems.join("\n"))
        .hint("list an address of each version in `node_ip`, for every node; nothing was changed"))
}

fn missing_version(networks: &str, addresses: &str) -> Option<&'static str> {
    let has_ipv4 = |text: &str| {
        text.split(['"', ',', '/']).any(|it| it.trim().parse::<std::net::Ipv4Addr>().is_ok())
    };
    let has_ipv6 = |text: &str| text.contains(':');
    match (has_ipv4(addresses), has_ipv6(addresses)) {
        (true, false) if has_ipv6(networks) => Some("IPv6"),
        (false, true) if has_ipv4(networks) => Some("IPv4"),
        // Without an address, K3s finds its own.
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dual_stack_node_needs_both_addresses() {
        let missing = |addresses| missing_version(r#""10.42.0.0/16,2001:db8:42::/56""#, addresses);
        assert_eq!(missing(r#"["192.0.2.1"]"#), Some("IPv6"));
        assert_eq!(missing(r#"["2001:db8::1"]"#), Some("IPv4"));
        assert_eq!(missing(r#"["192.0.2.1,2001:db8::1"]"#), None);
        assert_eq!(missing(r#"["node.example.com"]"#), None);
    }
}
