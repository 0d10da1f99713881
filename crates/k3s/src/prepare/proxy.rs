//! Refuses an environment that would send the traffic between the nodes through an HTTP proxy.
//!
//! K3s adds only the networks of pods and Services to `NO_PROXY`. A rolling restart does not notice
//! a proxy that rejects etcd's connections: a restarted server still gets those of its peers, until
//! the second one restarts and the cluster loses its quorum.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_distribution::{RunHost, RunState};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::k3s::installed::parse_environment;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{Read, ReadResult};
use serde_json::Value as Json;

/// The maximum size of the service's environment file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

type Environment = BTreeMap<String, String>;

/// Refuses the edit that introduces the problem on a node. Otherwise the proxy may admit that
/// traffic, so it only warns.
pub(crate) async fn check_exemptions(run: &mut dyn RunState) -> Result<(), Failure> {
    let (mut servers, mut wanted) = (Vec::new(), BTreeMap::new());
    for (host, vars) in run.hosts_with_vars() {
        if host.role == Some(Role::Server) {
            let address = NodeNetwork::known(run.engine(), &vars).node_ip;
            let address = address.or_else(|| host.facts?.default_address.clone());
            servers.extend(address.and_then(|it| it.parse::<IpAddr>().ok()));
        }
        let environment = texts(&NodeSettings::of(&vars).k3s_env().into());
        if host.k3s.is_some()
            && !host.is_read_only
            && setting(&environment, "HTTPS_PROXY").is_some()
        {
            wanted.insert(host.name.to_owned(), environment);
        }
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let read = |host: RunHost<'_>| {
        let path = host.layout.filter(|_| wanted.contains_key(host.name))?.env_file.clone();
        Some(Read::File { path, bytes_max: FILE_BYTES_MAX })
    };
    let reads = run.hosts().into_iter().map(|host| Vec::from_iter(read(host))).collect();
    run.read_hosts(reads).await;
    for host in run.hosts() {
        let Some(given) = wanted.get(host.name) else { continue };
        let file = match read(host).and_then(|read| run.observed(host.name, &read)) {
            Some(ReadResult::File(Some(text))) => {
                Some(parse_environment(&String::from_utf8_lossy(text)))
            }
            _ => None,
        };
        let installed = host.facts.and_then(|facts| facts.k3s.first());
        let (has_node, current) = (file.is_some() || installed.is_some(), file.unwrap_or_default());
        // An adopted node keeps the variables that the inventory lacks.
        let kept = current.iter().filter(|_| installed.is_some_and(|it| !it.is_own));
        let next = kept.chain(given).map(|(name, text)| (name.clone(), text.clone())).collect();
        let addresses = proxied(&next, &servers);
        if addresses.is_empty() {
            continue;
        }
        let message = "`k3s_env` sends the traffic to the servers through the proxy";
        let advice = format!("add their network, or {}, to its NO_PROXY", addresses.join(","));
        if has_node && proxied(&current, &servers).is_empty() {
            return Err(Failure::new(ExitCode::BadInput, format!("{}: {message}", host.name))
                .hint(format!("{advice}. Nothing was changed")));
        }
        run.warn(format!("{message}; {advice}"));
        break;
    }
    Ok(())
}

/// Returns the variables of `k3s_env` that can name a proxy or a host. Others may be numbers.
fn texts(variables: &Json) -> Environment {
    let variables = variables.as_object().into_iter().flatten();
    variables.filter_map(|(name, text)| Some((name.clone(), text.as_str()?.to_owned()))).collect()
}

/// Reads a variable as Go does, which prefers the upper-case name.
fn setting<'a>(environment: &'a Environment, name: &str) -> Option<&'a String> {
    let names = [name.to_owned(), name.to_lowercase()];
    names.iter().filter_map(|name| environment.get(name)).find(|text| !text.is_empty())
}

/// Returns those of `addresses` that Go reaches through the proxy (`x/net/http/httpproxy`).
fn proxied(environment: &Environment, addresses: &[IpAddr]) -> Vec<String> {
    let exemptions = setting(environment, "NO_PROXY").map_or("", String::as_str);
    let is_direct = |address: &IpAddr| {
        address.is_loopback()
            || exemptions.split(',').map(str::trim).any(|entry| {
                entry == "*"
                    || entry.parse() == Ok(*address)
                    || entry.parse().is_ok_and(|network: IpNet| network.contains(address))
            })
    };
    let has_proxy = setting(environment, "HTTPS_PROXY").is_some();
    addresses.iter().filter(|it| has_proxy && !is_direct(it)).map(IpAddr::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_among_the_variables_does_not_hide_the_proxy() {
        let environment = texts(&serde_json::json!({ "GOGC": 50, "HTTPS_PROXY": "p" }));
        assert_eq!(proxied(&environment, &["10.0.0.1".parse().unwrap()]), ["10.0.0.1"]);
    }

    #[test]
    fn only_an_address_or_a_network_exempts_a_server() {
        let servers = ["10.0.0.1", "10.0.0.2"].map(|it| it.parse().unwrap());
        for (file, expected) in [
            ("CONTAINERD_HTTPS_PROXY=p", ""),
            ("https_proxy=p", "10.0.0.1 10.0.0.2"),
            ("HTTPS_PROXY='p'\nNO_PROXY='.lan, 10.0.0.1,10.0.0.*'", "10.0.0.2"),
            ("HTTPS_PROXY=p\nNO_PROXY=\nno_proxy=10.0.0.0/24", ""),
            ("HTTPS_PROXY=p\nNO_PROXY=*", ""),
        ] {
            assert_eq!(proxied(&parse_environment(file), &servers).join(" "), expected, "{file}");
        }
    }
}
