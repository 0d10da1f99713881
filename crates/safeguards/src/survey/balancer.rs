//! Inspects a load balancer: its services, its configuration, and a request through it.

use k3sup_rs_cluster::checks::{BalancerInspection, HostInspection};
use k3sup_rs_core::address::authority;
use k3sup_rs_core::limits::SUPERVISOR_PORT;
use k3sup_rs_protocol::{
    HttpRequest, MeasureRequest, MeasureResult, ProbeEndpoint, ProbeOutcome, Read, ReadResult,
};
use k3sup_rs_runner::hosts::host::HostRun;

use super::location_of;
use super::reader::Reader;
use crate::Run;
use crate::address::NodeLocation;
use crate::node::settings_of;

/// The timeout of the request, which includes the load balancer's attempts at other servers.
const REQUEST_TIMEOUT_MS: u64 = 6_000;

/// The start of the built-in templates. A user's template may name the servers in another way.
const HEADER: &str = "# Written by k3sup-rs";

pub(super) fn inspect_balancer(
    run: &Run<'_>,
    host: &HostRun,
    location: &NodeLocation,
    reader: &mut Reader<'_>,
    inspection: &mut HostInspection,
) {
    let settings = settings_of(host);
    let (program, file, check_flags) = match settings.loadbalancer().as_str() {
        "nginx" => ("nginx", "nginx.conf", ["-t", "-c"]),
        _ => ("haproxy", "haproxy.cfg", ["-c", "-f"]),
    };
    let mut balancer = BalancerInspection::default();
    program.clone_into(&mut balancer.program);
    let virtual_ip = settings.loadbalancer_vip_address();
    let keepalived = virtual_ip.as_ref().map(|_| "keepalived");
    // A load balancer outside `--limit` may hold the address.
    balancer.virtual_ip = virtual_ip.filter(|_| run.context.options.limit.is_none());
    for name in std::iter::once(program).chain(keepalived) {
        balancer.services.extend(reader.service(name).map(|it| (name.to_owned(), it.clone())));
    }
    let path = format!("{}/etc/{program}/{file}", host.lab_root());
    if reader.service(program).is_some_and(|service| service.exists) {
        let [check, file] = check_flags;
        balancer.config_error = reader.failure_of(&[program, check, file, &path]);
    }
    let servers = balanced_servers(run);
    let is_api =
        |port: &u16| *port == SUPERVISOR_PORT || servers.iter().any(|it| it.1.port == *port);
    if let Some(port) = settings.loadbalancer_ports().into_iter().find(is_api) {
        if let Some(config) = reader.text(&path).filter(|text| text.starts_with(HEADER)) {
            let missing = servers.iter().filter(|(_, server)| {
                !config.contains(&format!(" {} ", authority(&server.server_address, server.port)))
            });
            balancer.missing_servers = missing.map(|(name, _)| (*name).to_owned()).collect();
        }
        let bind = settings.loadbalancer_bind();
        let address = match bind.trim_matches(['[', ']']) {
            "" | "*" | "0.0.0.0" | "::" => location.node_ip.as_str(),
            address => address,
        };
        try_port(address, port, reader, &mut balancer);
    } else {
        reader.errors.push("`loadbalancer_ports` has no port of the API to test".to_owned());
    }
    inspection.frozen_pid = reader.frozen_pid(program);
    inspection.balancer = Some(balancer);
}

/// Returns the reachable servers that have an API.
fn balanced_servers<'r>(run: &'r Run<'_>) -> Vec<(&'r str, &'r NodeLocation)> {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    servers
        .filter_map(|host| Some((host.name(), location_of(&run.cluster, host)?)))
        .filter(|(_, server)| server.k3s.as_ref().is_none_or(|node| node.duties.api))
        .collect()
}

fn try_port(address: &str, port: u16, reader: &mut Reader<'_>, balancer: &mut BalancerInspection) {
    balancer.port = port;
    let listener = reader.get(Read::Listener { address: address.to_owned(), port });
    if let Some(ReadResult::Listener(Some(listener))) = listener {
        balancer.listener.clone_from(&listener.process);
    }
    let probe = MeasureRequest::Probe {
        door: ProbeEndpoint { address: address.to_owned(), port, udp: false },
        greeting: None,
        timeout_ms: REQUEST_TIMEOUT_MS,
    };
    balancer.is_blocked = reader.get(Read::Measure(probe))
        == Some(&ReadResult::Measured(MeasureResult::Probe(ProbeOutcome::TimedOut)));
    let request = HttpRequest {
        url: format!("https://{}/ping", authority(address, port)),
        method: "GET".to_owned(),
        follow: "none".to_owned(),
        // A load balancer has no copy of the cluster's CA, and the request has no credentials.
        insecure: true,
        timeout_ms: REQUEST_TIMEOUT_MS,
        ..HttpRequest::default()
    };
    if let Some(ReadResult::Http(response)) = reader.get(Read::Http(Box::new(request))) {
        balancer.request_error = (response.status < 0).then(|| response.reason.clone());
    }
}
