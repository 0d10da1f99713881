//! Computes the firewall rules for servers and agents that have `firewall` set, as the variable
//! `k3sup_firewall_rules`: a list of `SOURCE PORTS PROTOCOL`. `playbooks/firewall.yml` applies them to the
//! firewall.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::checks::{NetworkTopology, RequiredPort};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::limits::VXLAN_PORT;
use k3sup_rs_distribution::FirewallNeeds;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::{Value as Json, json};

use super::Run;
use crate::distribution::provisioner;

/// The ports between nodes with `cni: none`: the VXLAN of Cilium and Flannel, and Cilium's health checks.
const PLUGIN_PORTS: [RequiredPort; 2] =
    [RequiredPort { port: VXLAN_PORT, udp: true }, RequiredPort { port: 4240, udp: false }];

/// Returns whether the run manages the host's firewall.
pub(super) fn manages_firewall(engine: &Engine, vars: &Vars) -> bool {
    let evaluated = engine.evaluate(&json!("{{ firewall | default(false) | bool }}"), vars);
    evaluated.is_ok_and(|evaluated| evaluated.value == Json::Bool(true))
}

/// A host as other hosts see it.
struct Neighbour {
    name: String,
    role: Role,
    address: String,
}

/// The host whose firewall rules are computed.
struct FirewallHost<'a> {
    name: &'a str,
    role: Role,
    /// The port of a server's supervisor.
    port: u16,
    /// Additional ports that all nodes need, according to K3s's settings.
    extra_ports: Vec<RequiredPort>,
    /// The ports that are open to any source.
    open_ports: Vec<String>,
    /// The networks from which all traffic is allowed.
    networks: Vec<String>,
    /// Whether the host shares a virtual IP with the servers.
    uses_vrrp: bool,
}

/// Sets the variable `k3sup_firewall_rules` on each host whose firewall is managed.
///
/// # Errors
/// Returns an error if `firewall_open` is not a list of ports.
pub(super) fn prepare_firewall_rules(run: &mut Run<'_>) -> Result<(), Failure> {
    let sets_firewall = |vars: &Vars| vars.get("firewall").is_some();
    if !run.fleet.extra.contains_key("firewall")
        && !run.fleet.hosts.iter().any(|host| sets_firewall(&host.vars))
    {
        return Ok(());
    }
    let engine = &run.context.engine;
    let locations = &run.cluster.locations;
    let neighbour = |host: &k3sup_rs_runner::hosts::fleet::FleetHost| {
        let address = locations.get(&host.name).map(|location| location.node_ip.clone());
        let address = address.unwrap_or_else(|| configured_address(engine, &host.name, &host.vars));
        // Firewall rules need IP addresses. A host that has only a name here is admitted once
        // it has been observed.
        address.parse::<std::net::IpAddr>().ok()?;
        Some(Neighbour { name: host.name.clone(), role: host.role?, address })
    };
    let neighbours: Vec<Neighbour> = run.fleet.hosts.iter().filter_map(neighbour).collect();
    let topology = NetworkTopology {
        distribution: run.fleet.distribution,
        external: run.cluster.has_external_datastore,
    };
    let no_play = PlayVars::default();
    let scope = run.scope(&no_play);
    let server = run.fleet.hosts.iter().find(|host| host.role == Some(Role::Server));
    let server_vars =
        server.map(|server| match run.hosts.iter().find(|it| it.name() == server.name) {
            Some(observed) => scope.host(observed),
            None => server.vars.clone(),
        });
    let mut rules_by_host = BTreeMap::new();
    for host in &run.hosts {
        let (Some(role @ (Role::Server | Role::Agent)), Some(location)) =
            (host.fleet.role, locations.get(host.name()))
        else {
            continue;
        };
        let vars = scope.host(host);
        if !manages_firewall(engine, &vars) {
            continue;
        }
        let firewall_host = FirewallHost::from_vars(
            engine,
            [&vars, server_vars.as_ref().unwrap_or(&vars)],
            host.name(),
            role,
            (location.port, location.kubernetes.is_some()),
            topology.distribution,
        )
        .map_err(|reason| Failure::new(ExitCode::BadInput, format!("{}: {reason}", host.name())))?;
        rules_by_host.insert(host.name().to_owned(), firewall_host.rules(topology, &neighbours));
    }
    for (name, rules) in rules_by_host {
        let vars = run.cluster.extra_host_vars.entry(name).or_default();
        vars.insert("k3sup_firewall_rules".to_owned(), Var::Plain(rules.into()));
    }
    Ok(())
}

impl<'a> FirewallHost<'a> {
    fn from_vars(
        engine: &Engine,
        [vars, server_vars]: [&Vars; 2],
        name: &'a str,
        role: Role,
        (port, has_kubernetes): (u16, bool),
        distribution: Distribution,
    ) -> Result<Self, String> {
        let list_in = |vars: &Vars, expression: &str| -> Result<Vec<String>, String> {
            let template = json!(format!("{{{{ [{expression}] | flatten }}}}"));
            let evaluated =
                engine.evaluate(&template, vars).map_err(|error| error.to_string())?.value;
            let items = evaluated.as_array().into_iter().flatten();
            Ok(items.flat_map(split_values).collect())
        };
        let list = |expression: &str| list_in(vars, expression);
        let default = if role == Role::Server { format!("{port}/tcp") } else { String::new() };
        let open_ports = list(&format!("firewall_open | default('{default}')"))?;
        if let Some(invalid) = open_ports.iter().find(|port| !is_port(port)) {
            return Err(format!(
                "`firewall_open`: `{invalid}` is not a port such as 443/tcp or 30000-32767/tcp"
            ));
        }
        // Agents get these settings from the servers.
        let setting = |key: &str| {
            let expression = format!("(config | default({{}}))['{key}'] | default([])");
            let shared = list_in(server_vars, &expression).ok().filter(|it| !it.is_empty());
            shared.map_or_else(|| list(&expression), Ok)
        };
        let FirewallNeeds { ports: mut extra_ports, networks } =
            provisioner(distribution).firewall_needs(&setting, has_kubernetes)?;
        if list("cni | default('')")? == ["none"] {
            extra_ports.extend(PLUGIN_PORTS);
        }
        let uses_vrrp = role == Role::Server && NodeSettings::of(vars).api_vip_address().is_some();
        Ok(Self { name, role, port, extra_ports, open_ports, networks, uses_vrrp })
    }

    fn rules(&self, topology: NetworkTopology, neighbours: &[Neighbour]) -> Vec<String> {
        let mut rules: Vec<String> = Vec::new();
        for port in &self.open_ports {
            rules.extend(
                port.split_once('/').map(|(port, protocol)| format!("any {port} {protocol}")),
            );
        }
        rules.extend(self.networks.iter().map(|network| format!("{network} any any")));
        for other in neighbours.iter().filter(|other| other.name != self.name) {
            let mut required_ports = topology.required_ports(other.role, self.role, self.port);
            if other.role != Role::LoadBalancer {
                required_ports.extend(&self.extra_ports);
            }
            if self.uses_vrrp && other.role == Role::Server {
                rules.push(format!("{} none vrrp", other.address));
            }
            // Without a tunnel, a node calls the pods of another from its own address. A firewall that
            // trusts the pods loses nothing by that: a node can send from any of their addresses.
            let has_tunnel = required_ports.iter().any(|required| required.udp);
            if other.role != Role::LoadBalancer && !self.networks.is_empty() && !has_tunnel {
                rules.push(format!("{} any forward", other.address));
            }
            for (udp, protocol) in [(false, "tcp"), (true, "udp")] {
                let ports: BTreeSet<u16> = required_ports
                    .iter()
                    .filter(|required| required.udp == udp)
                    .map(|required| required.port)
                    .collect();
                if !ports.is_empty() {
                    let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
                    rules.push(format!("{} {} {protocol}", other.address, ports.join(",")));
                }
            }
        }
        rules
    }
}

/// Splits a comma-separated string, or a single value, into words.
fn split_values(value: &Json) -> Vec<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let split_values = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    split_values.map(str::to_owned).collect()
}

/// Returns whether `text` is a port or port range with its protocol.
fn is_port(text: &str) -> bool {
    let Some((ports, "tcp" | "udp")) = text.split_once('/') else { return false };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let number = |text: &str| text.parse::<u16>().ok().filter(|number| *number > 0);
    number(first).zip(number(last)).is_some_and(|(first, last)| first <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn neighbours() -> Vec<Neighbour> {
        let one = |name: &str, role, address: &str| Neighbour {
            name: name.to_owned(),
            role,
            address: address.to_owned(),
        };
        vec![
            one("s1", Role::Server, "10.0.0.1"),
            one("s2", Role::Server, "10.0.0.2"),
            one("a1", Role::Agent, "10.0.0.9"),
            one("lb1", Role::LoadBalancer, "2001:db8::1"),
        ]
    }

    fn rules(vars: &[(&str, Json)], name: &str, role: Role) -> Result<Vec<String>, String> {
        let (mut host_vars, mut server_vars) = (Vars::default(), Vars::default());
        for (key, value) in vars {
            let vars = if *key == "config" { &mut server_vars } else { &mut host_vars };
            vars.set(*key, Var::Plain(value.clone()));
        }
        let topology = NetworkTopology { distribution: Distribution::K3s, external: false };
        let firewall_host = FirewallHost::from_vars(
            &Engine::new(),
            [&host_vars, &server_vars],
            name,
            role,
            (6443, true),
            Distribution::K3s,
        )?;
        Ok(firewall_host.rules(topology, &neighbours()))
    }

    #[test]
    fn server_opens_required_ports_per_host_and_the_api_to_all() {
        assert_eq!(
            rules(&[], "s1", Role::Server).unwrap(),
            [
                "any 6443 tcp",
                "10.42.0.0/16 any any",
                "10.43.0.0/16 any any",
                "10.0.0.2 2379,2380,6443,10250 tcp",
                "10.0.0.2 8472 udp",
                "10.0.0.9 6443,10250 tcp",
                "10.0.0.9 8472 udp",
                "2001:db8::1 6443 tcp",
            ]
        );
    }

    #[test]
    fn an_agent_follows_the_settings_of_the_servers() {
        let config = json!({ "flannel-backend": "wireguard-native", "embedded-registry": true,
            "cluster-cidr": "10.1.0.0/16,fd00::/56", "service-cidr": ["10.2.0.0/16"] });
        let vars = [("config", config), ("firewall_open", json!(["80/tcp", "443/tcp"]))];
        assert_eq!(
            rules(&vars, "a1", Role::Agent).unwrap(),
            [
                "any 80 tcp",
                "any 443 tcp",
                "10.1.0.0/16 any any",
                "fd00::/56 any any",
                "10.2.0.0/16 any any",
                "10.0.0.1 5001,10250 tcp",
                "10.0.0.1 8472,51820,51821 udp",
                "10.0.0.2 5001,10250 tcp",
                "10.0.0.2 8472,51820,51821 udp",
            ]
        );
    }

    #[test]
    fn another_network_plugin_gets_its_ports() {
        let rules = rules(&[("cni", json!("none"))], "a1", Role::Agent).unwrap();
        assert!(rules.contains(&"10.0.0.1 4240,10250 tcp".to_owned()), "{rules:?}");
    }

    #[test]
    fn without_a_tunnel_the_other_nodes_may_call_the_pods() {
        let forwarded = |distribution, has_kubernetes| {
            let (vars, node) = (Vars::default(), (6443, has_kubernetes));
            let engine = Engine::new();
            let host = FirewallHost::from_vars(
                &engine,
                [&vars; 2],
                "s1",
                Role::Server,
                node,
                distribution,
            );
            let topology = NetworkTopology { distribution, external: false };
            let mut rules = host.unwrap().rules(topology, &neighbours());
            rules.retain(|rule| rule.ends_with("forward"));
            rules
        };
        let expected = ["10.0.0.2 any forward", "10.0.0.9 any forward"];
        assert_eq!(forwarded(Distribution::Embedded, true), expected);
        assert!(forwarded(Distribution::Embedded, false).is_empty());
        assert!(forwarded(Distribution::K3s, true).is_empty());
    }

    #[test]
    fn only_servers_exchange_vrrp() {
        let vrrp = |name, role| {
            let mut rules = rules(&[("api_vip", json!("10.0.0.100"))], name, role).unwrap();
            rules.retain(|rule| rule.ends_with("vrrp"));
            rules
        };
        assert_eq!(vrrp("s1", Role::Server), ["10.0.0.2 none vrrp"]);
        assert!(vrrp("a1", Role::Agent).is_empty());
    }

    #[test]
    fn invalid_ports_are_rejected() {
        for invalid in ["443", "443/sctp", "0/tcp", "9-3/tcp", "70000/tcp", "x; reboot/tcp"] {
            let vars = [("firewall_open", json!([invalid]))];
            let error = rules(&vars, "s1", Role::Server).unwrap_err();
            assert!(error.contains("30000-32767/tcp"), "{invalid}: {error}");
        }
    }
}
