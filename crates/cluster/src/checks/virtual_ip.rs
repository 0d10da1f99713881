//! Checks the servers' virtual IP, `api_vip`.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};

use crate::virtual_ip::{
    SERVICE, SYSTEM_CONFIG_FILE, VirtualIp, VirtualIpHost, interface_addresses, is_subnet_boundary,
};

/// Returns the reasons that the servers cannot hold the address.
pub fn check_settings(vip: &VirtualIp<'_>) -> Vec<Problem> {
    let address = vip.address;
    let conflicts = vip.servers.iter().chain(&vip.others).filter_map(|host| {
        let problem = match host.reserved.iter().find(|(_, other)| *other == address) {
            Some((variable, _)) => format!("is in use: it is also this host's `{variable}`"),
            None if vip.is_new() && host.has(address) && !host.is_set_up_for(address) => {
                "is in use: this host already has it. Choose a free address, or remove it and \
                 whatever assigns it, such as kube-vip"
                    .to_owned()
            }
            None => return None,
        };
        Some((host.name, problem))
    });
    let mut problems: Vec<_> = conflicts.collect();
    if problems.is_empty() {
        problems.extend(vip.servers.iter().filter_map(|it| Some((it.name, obstacle(vip, it)?))));
    }
    problems.iter().map(|(host, problem)| unusable(vip, host, problem)).collect()
}

/// Returns the finding that the machine with the MAC address `mac` has answered `host`.
pub fn in_use(vip: &VirtualIp<'_>, host: &str, mac: &str) -> Problem {
    let problem =
        format!("is in use by the machine {mac}; choose a free one outside the DHCP range");
    // Not forceable: people pass --force for a slow disk, and this could be their router's address.
    unusable(vip, host, &problem)
}

fn unusable(vip: &VirtualIp<'_>, host: &str, problem: &str) -> Problem {
    Problem::failure(Check::Endpoint, "unusable", format!("`api_vip` {} {problem}", vip.address))
        .advise(Remedy::manual("correct the inventory").then(Remedy::up()))
        .on(host)
}

fn obstacle<'a>(vip: &VirtualIp<'a>, server: &VirtualIpHost<'a>) -> Option<String> {
    // The variables of an unreachable server may need its facts.
    let facts = server.facts?;
    let first = vip.servers.iter().find(|it| it.setting.is_some())?;
    let shared = |it: &VirtualIpHost<'_>| (it.setting.clone(), it.router_id, it.port);
    if shared(server) != shared(first) {
        return Some(format!(
            "needs the same `api_vip`, `api_vip_router_id` and API port here as on {}",
            first.name
        ));
    }
    if facts.lab_root.is_some() {
        return Some("cannot be held by lab hosts, which share one network interface".to_owned());
    }
    if let Some(bind) = &server.bind_address {
        return Some(format!("would not be served, because `bind-address` is {bind}"));
    }
    let Some((_, subnet)) = vip.subnet(server) else {
        let subnets: Vec<String> = interface_addresses(facts)
            .map(|(nic, own)| format!("{}/{} on {}", own.address, own.prefix, nic.name))
            .collect();
        return Some(format!("is outside the subnets of this server: {}", subnets.join(", ")));
    };
    let prefix = server.setting.as_deref()?.split_once('/').map(|(_, prefix)| prefix);
    let router_id = vip.router_id(server).to_string();
    let has_router_id =
        |line: &str| line.split_whitespace().take(2).eq(["virtual_router_id", router_id.as_str()]);
    let single = if vip.address.is_ipv4() { "32" } else { "128" };
    if is_subnet_boundary(subnet, vip.address) {
        Some("is the network or broadcast address of its subnet".to_owned())
    } else if prefix.is_some_and(|it| it != single && it != subnet.prefix.to_string()) {
        Some(format!("is in a /{} subnet; leave out the prefix length", subnet.prefix))
    } else if server.address.is_none_or(|own| own.is_ipv4() != vip.address.is_ipv4()) {
        Some("needs a `node_ip` that starts with an address of the same IP family".to_owned())
    } else if server.system_config.unwrap_or_default().lines().any(has_router_id) {
        Some(format!(
            "would share the VRRP router ID {router_id} with {SYSTEM_CONFIG_FILE}; set \
             `api_vip_router_id` to another"
        ))
    } else {
        None
    }
}

/// Checks that exactly one server holds the address, and that the others can take it over.
pub fn check_operation(vip: &VirtualIp<'_>) -> Vec<Problem> {
    let address = vip.address;
    // keepalived stops with its node, which has its own finding.
    let ready = || vip.servers.iter().filter(|server| server.is_ready);
    let mut findings: Vec<Problem> = ready().filter_map(|it| check_service(vip, it)).collect();
    match vip.holders().as_slice() {
        [holder] => {
            findings.push(Problem::passed(Check::Endpoint, address.to_string()).on(holder));
        }
        [] if ready().next().is_none() || vip.servers.iter().any(|it| it.facts.is_none()) => {
            let reason = format!("no reachable server holds the virtual IP {address}");
            findings.push(Problem::unknown(Check::Endpoint, reason));
        }
        [] => {
            let message = format!("no server holds the virtual IP {address}");
            let remedy = Remedy::up().or_if(format!(
                "that does not help, see why the health check fails in the log of the service \
                 {SERVICE}"
            ));
            let finding = Problem::failure(Check::Endpoint, "no holder", message).advise(remedy);
            findings.extend(ready().map(|it| finding.clone().on(it.name)));
        }
        several => {
            let message =
                format!("{} hold the virtual IP {address} at once", several.join(" and "));
            let finding = Problem::failure(Check::Endpoint, "split brain", message);
            let step = match vip.others.iter().find(|host| host.has(address)) {
                Some(host) => format!("remove {address} from {}", host.name),
                None => "allow VRRP (IP protocol 112) between the servers".to_owned(),
            };
            let finding = finding.advise(Remedy::manual(step).then(Remedy::up()));
            findings.extend(several.iter().map(|host| finding.clone().on(host)));
        }
    }
    findings
}

fn check_service<'a>(vip: &VirtualIp<'a>, server: &VirtualIpHost<'a>) -> Option<Problem> {
    let (service, instance) = (server.service?, vip.instance(server)?);
    let mut addresses = instance.peers.iter().map(|(_, peer)| *peer).chain([vip.address]);
    let (value, problem) = if !service.exists {
        ("missing", "is not installed".to_owned())
    } else if let Some(address) = addresses.find(|it| !server.is_configured_with(*it)) {
        ("misconfigured", format!("lacks {address} in its configuration"))
    } else if !service.active {
        ("stopped", "is not running".to_owned())
    } else if !service.enabled {
        ("disabled", "is disabled".to_owned())
    } else {
        return None;
    };
    let message = format!("the service {SERVICE} (keepalived for the virtual IP) {problem}");
    Some(Problem::failure(Check::Endpoint, value, message).advise(Remedy::up()).on(server.name))
}
