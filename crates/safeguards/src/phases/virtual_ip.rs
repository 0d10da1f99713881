//! Observes and checks the servers' virtual IP, and provides the variables of
//! `playbooks/virtual-ip/`.

use std::net::{IpAddr, SocketAddr};

use k3sup_rs_cluster::checks::{self, virtual_ip};
use k3sup_rs_cluster::virtual_ip::{
    CONFIG_FILE, SERVICE, SYSTEM_CONFIG_FILE, VirtualIp, VirtualIpHost, parse_address,
};
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{CommandSpec, MeasureRequest, Nic, ProbeEndpoint, Read, ReadResult};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;
use serde_json::json;

use crate::Run;
use crate::observe::ClusterRun as _;

/// Prints the neighbour table's entry for `$1`, once the kernel has tested an old one again.
const NEIGHBOUR_SCRIPT: &str = r#"PATH=$PATH:/usr/sbin:/sbin
while entry=$(ip neigh show "$1"); do
    case $entry in *DELAY* | *PROBE*) sleep 1 ;; *) echo "$entry"; break ;; esac
done"#;

/// Returns the reads that show the state of the virtual IP on a server.
pub(crate) fn reads(host: &HostRun) -> Vec<Read> {
    let mut reads = vec![file_read(host, CONFIG_FILE), directory_read(host)];
    if host.fleet.vars.get("api_vip").is_some() {
        reads.extend([file_read(host, SYSTEM_CONFIG_FILE), service_read(), system_service_read()]);
    }
    reads
}

fn file_read(host: &HostRun, path: &str) -> Read {
    Read::File { path: format!("{}{path}", host.lab_root()), bytes_max: 1024 * 1024 }
}

/// The directory is created first and removed last.
fn directory_read(host: &HostRun) -> Read {
    Read::Directory { path: format!("{}/etc/{SERVICE}", host.lab_root()) }
}

fn is_installed(host: &HostRun) -> bool {
    matches!(host.host_state.peek(&directory_read(host)), Some(ReadResult::Names(Some(_))))
}

fn nics<'a>(server: &VirtualIpHost<'a>) -> &'a [Nic] {
    server.facts.map_or(&[], |facts| &facts.machine.nics)
}

fn system_service_read() -> Read {
    Read::Service { name: "keepalived".to_owned() }
}

fn service_read() -> Read {
    Read::Service { name: SERVICE.to_owned() }
}

/// Sets `k3sup_vip` on the servers that are to run keepalived, `k3sup_vip_installed` on those
/// that have its files, and `k3sup_vip_previous` where these have another address.
pub(crate) fn prepare_virtual_ip(run: &mut Run<'_>) {
    let mut vars = Vec::new();
    for host in run.hosts.iter().filter(|host| host.is_server() && is_installed(host)) {
        vars.push((host.name().to_owned(), "k3sup_vip_installed", json!(true)));
        let server = virtual_ip_host(run, &host.fleet);
        let wanted = server.setting.as_deref().and_then(parse_address);
        if let Some(previous) = server.configured_address().filter(|it| Some(*it) != wanted) {
            vars.push((host.name().to_owned(), "k3sup_vip_previous", json!(previous)));
        }
    }
    if let Some(vip) = virtual_ip(run).filter(|it| virtual_ip::check_settings(it).is_empty()) {
        for server in
            vip.servers.iter().filter(|it| postponing_peer(&run.context, &vip, it).is_none())
        {
            let instance = vip.instance(server);
            vars.extend(instance.map(|it| (server.name.to_owned(), "k3sup_vip", json!(it))));
        }
    }
    for (host, name, value) in vars {
        let vars = run.cluster.extra_host_vars.entry(host).or_default();
        vars.insert(name.to_owned(), Var::Plain(value));
    }
}

/// Refuses an address that the servers cannot hold.
pub(super) async fn check_virtual_ip(run: &mut Run<'_>) -> Result<(), Failure> {
    let Some(vip) = virtual_ip(run) else { return Ok(()) };
    for server in vip.servers.iter().filter(|it| !it.is_excluded) {
        if let Some(peer) = postponing_peer(&run.context, &vip, server) {
            run.context.warn(format!(
                "{} cannot hold `api_vip` until {peer} knows its address; run `k3sup-rs up` \
                 without --limit",
                server.name
            ));
        }
    }
    for server in vip.servers.iter().filter(|it| it.is_excluded) {
        if let Some(previous) = server.configured_address().filter(|it| *it != vip.address) {
            run.context.warn(format!(
                "{} keeps the previous virtual IP {previous}; run `k3sup-rs up` without --limit",
                server.name
            ));
        }
    }
    let mut findings = virtual_ip::check_settings(&vip);
    if findings.is_empty() && !run.context.options.skip_preflight {
        findings.extend(probe_virtual_ip(run, false).await);
    }
    let force = run.context.options.force;
    // A restore must finish, if necessary without the address.
    if run.context.options.past_fence && !findings.is_empty() {
        for vars in run.cluster.extra_host_vars.values_mut() {
            vars.remove("k3sup_vip");
        }
    } else {
        checks::refuse_start(findings.iter().cloned(), force)?;
    }
    for finding in &findings {
        run.context.warn(finding.line());
    }
    Ok(())
}

/// Returns the findings of `preflight` or, if the cluster `should_run`, of `doctor`.
pub(crate) async fn virtual_ip_findings(run: &mut Run<'_>, should_run: bool) -> Vec<Problem> {
    let Some(vip) = virtual_ip(run) else { return Vec::new() };
    let mut findings = virtual_ip::check_settings(&vip);
    let faults = virtual_ip::check_operation(&vip);
    if findings.is_empty() {
        findings.extend(probe_virtual_ip(run, should_run).await);
    }
    if findings.is_empty() && should_run { faults } else { findings }
}

/// Looks for another machine with the address, if that is new or `is_held` by a server. A
/// connection attempt makes the kernel send an ARP or NDP request, which even a machine with a
/// firewall answers.
async fn probe_virtual_ip(run: &mut Run<'_>, is_held: bool) -> Option<Problem> {
    // The interfaces of an unreachable server are unknown.
    let knows_all = |vip: &VirtualIp<'_>| vip.servers.iter().all(|it| it.facts.is_some());
    let vip = virtual_ip(run).filter(|vip| vip.is_new() || (is_held && knows_all(vip)))?;
    let own_macs: Vec<String> =
        vip.servers.iter().flat_map(nics).map(|it| it.mac.clone()).collect();
    let server = vip.servers.iter().find(|server| {
        let mut addresses = nics(server).iter().flat_map(|nic| &nic.addresses);
        server.facts.is_some() && addresses.all(|it| it.address != vip.address)
    })?;
    let (name, address) = (server.name.to_owned(), vip.address.to_string());
    let argv = ["sh", "-c", NEIGHBOUR_SCRIPT, "sh", &address].map(str::to_owned).into();
    let lookup = CommandSpec { argv, timeout_ms: 30_000, ..CommandSpec::default() };
    let door = ProbeEndpoint { address, port: server.port, udp: false };
    let probe = MeasureRequest::Probe { door, greeting: None, timeout_ms: 1_500 };
    let host = run.hosts.iter_mut().find(|host| host.name() == name)?;
    let user = host.observing_user();
    let mut results = Vec::new();
    for read in [Read::Measure(probe), Read::Command(lookup)] {
        results = host.read_all_uncached(&run.context, user.as_deref(), vec![read]).await.ok()?;
    }
    let Some(Ok(ReadResult::Output(output))) = results.first() else { return None };
    let entries = String::from_utf8_lossy(&output.stdout);
    let entry = entries.lines().find(|entry| entry.contains("REACHABLE"))?;
    let mac = entry.split_whitespace().skip_while(|word| *word != "lladdr").nth(1)?;
    let is_foreign = !own_macs.iter().any(|own| own.eq_ignore_ascii_case(mac));
    is_foreign.then_some(virtual_ip::in_use(&virtual_ip(run)?, &name, mac))
}

/// Returns the server that must be updated before `server` may run keepalived. A restore
/// updates all servers, a few at a time.
fn postponing_peer<'v>(
    context: &RunContext<'_>,
    vip: &VirtualIp<'v>,
    server: &VirtualIpHost<'_>,
) -> Option<&'v str> {
    vip.unaware_peer(server).filter(|_| !context.options.past_fence)
}

fn virtual_ip<'r>(run: &'r Run<'_>) -> Option<VirtualIp<'r>> {
    run.fleet.hosts.iter().find(|host| host.vars.get("api_vip").is_some())?;
    let (mut servers, mut others) = (Vec::new(), Vec::new());
    for host in &run.fleet.hosts {
        let has_api = host.role == Some(Role::Server) && run.cluster.components(&host.name).api;
        let list = if has_api { &mut servers } else { &mut others };
        list.push(virtual_ip_host(run, host));
    }
    let mut vip = VirtualIp::new(servers, others)?;
    let members = run.best_view().into_iter().flat_map(|view| &view.members);
    let peers =
        members.filter_map(|it| it.peer_urls.first()?.strip_prefix("https://")?.parse().ok());
    vip.members = peers.map(|peer: SocketAddr| peer.ip()).collect();
    Some(vip)
}

fn virtual_ip_host<'s>(run: &'s Run<'_>, entry: &'s FleetHost) -> VirtualIpHost<'s> {
    let (engine, name, vars) = (&run.context.engine, entry.name.as_str(), &entry.vars);
    let settings = NodeSettings::of(vars);
    let node_ip = run.cluster.locations.get(name).map(|location| location.node_ip.clone());
    let node_ip = node_ip.unwrap_or_else(|| configured_address(engine, name, vars));
    let mut host = VirtualIpHost {
        name,
        setting: settings.api_vip(),
        router_id: settings.api_vip_router_id(),
        address: parse_address(&node_ip),
        ..VirtualIpHost::default()
    };
    for (key, text) in [
        ("ansible_host", settings.ansible_host()),
        ("loadbalancer_vip", settings.loadbalancer_vip()),
    ] {
        host.reserved.extend(text.and_then(|text| Some((key, parse_address(&text)?))));
    }
    host.reserved.extend(host.address.map(|address| ("node_ip", address)));
    host.port = settings.server_port();
    host.bind_address = settings
        .bind_address()
        .filter(|text| text.parse().is_ok_and(|it: IpAddr| !it.is_unspecified()));
    host.is_ready = run.cluster.is_ready(name)
        && (run.cluster.has_working_api() || !run.cluster.has_kubernetes());
    if let Some(observed) = run.hosts.iter().find(|it| it.name() == name && !it.is_out) {
        let text = |path: &str| match observed.host_state.peek(&file_read(observed, path)) {
            Some(ReadResult::File(Some(bytes))) => std::str::from_utf8(bytes).ok(),
            _ => None,
        };
        // Some packages install a sample configuration, which nothing reads.
        let is_unused = matches!(
            observed.host_state.peek(&system_service_read()),
            Some(ReadResult::Service(service)) if !service.active && !service.enabled
        );
        (host.config, host.system_config) =
            (text(CONFIG_FILE), text(SYSTEM_CONFIG_FILE).filter(|_| !is_unused));
        (host.facts, host.is_excluded) = (observed.facts(), observed.observe_only);
        if let Some(ReadResult::Service(service)) = observed.host_state.peek(&service_read()) {
            host.service = Some(service);
        }
    }
    host
}
