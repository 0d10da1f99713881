//! Derives from the inventory and the installed settings what a healthy cluster has.

use k3sup_rs_cluster::health::{HealthFacts, HealthScope, HealthSettings, HostHealthFacts};
use k3sup_rs_protocol::ReadResult;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_runner::hosts::host::HostRun;
use serde_json::Value as Json;

use crate::Run;
use crate::node::settings_of;
use crate::survey::drop_ins;

/// Returns whether an observation of `scope` contacts the hosts of `role`.
pub(super) fn is_contacted(role: Option<Role>, scope: HealthScope) -> bool {
    role == Some(Role::Server) || (role == Some(Role::Agent) && scope == HealthScope::Full)
}

/// Returns the facts that are known before any node is asked.
pub(super) fn configured_facts(run: &Run<'_>, scope: HealthScope) -> HealthFacts {
    let nodes = run.fleet.hosts.iter().filter(|it| is_contacted(it.role, HealthScope::Full));
    let mut facts = HealthFacts {
        scope,
        hosts: nodes.map(|host| configured_host(run, host, scope)).collect(),
        ..HealthFacts::default()
    };
    if let Some(server) = run.hosts.iter().find(|it| it.is_server() && it.facts().is_some()) {
        facts.settings = health_settings(run, server);
        // K3s's agents get this setting from the servers.
        if run.fleet.distribution == Distribution::K3s
            && is_switched_on(run, server, "disable-kube-proxy")
        {
            for host in &mut facts.hosts {
                host.lacks_kube_proxy = true;
            }
        }
    }
    facts
}

fn configured_host(run: &Run<'_>, host: &FleetHost, scope: HealthScope) -> HostHealthFacts {
    let location = run.cluster.locations.get(&host.name);
    let mut facts = HostHealthFacts::default();
    facts.name.clone_from(&host.name);
    run.cluster.node_name(&host.name).clone_into(&mut facts.node_name);
    facts.is_server = host.role == Some(Role::Server);
    let observed = run.hosts.iter().find(|it| it.name() == host.name);
    let Some(observed) = observed.filter(|_| is_contacted(host.role, scope)) else { return facts };
    facts.contact = observed.lost_reason.clone().map(Err).or(location.map(|_| Ok(())));
    facts.is_lab = observed.facts().is_some_and(|facts| facts.lab_root.is_some());
    if let Some(node) = location.and_then(|location| location.kubernetes.as_ref()) {
        facts.has_kubelet = node.has_kubelet && !is_switched_on(run, observed, "disable-agent");
        facts.lacks_kube_proxy = is_switched_on(run, observed, "disable-kube-proxy");
    }
    facts
}

/// Returns whether the user provides the pod network. Its addresses may have nothing to do with the networks of the Nodes,
/// which keep flannel's annotations after a migration.
pub(crate) fn has_custom_network(run: &Run<'_>) -> bool {
    let server = run.hosts.iter().find(|host| host.is_server() && !host.is_out);
    server.is_some_and(|server| health_settings(run, server).has_custom_network)
}

fn health_settings(run: &Run<'_>, server: &HostRun) -> HealthSettings {
    let is_none = |key| node_setting(run, server, key).as_deref() == Some("none");
    let mut settings = HealthSettings {
        distribution: run.fleet.distribution,
        overlay_port: crate::survey::inspection::overlay_port(run),
        domain: node_setting(run, server, "cluster-domain")
            .unwrap_or_else(|| "cluster.local".into()),
        skips_leader_election: ["kube-controller-manager-arg", "kube-scheduler-arg"]
            .into_iter()
            .filter_map(|key| node_setting(run, server, key))
            .any(|arguments| arguments.contains("leader-elect=false")),
        disables_policies: is_switched_on(run, server, "disable-network-policy"),
        ..HealthSettings::default()
    };
    match run.fleet.distribution {
        Distribution::K3s => {
            settings.has_custom_network = is_none("flannel-backend");
        }
        Distribution::Embedded => {
            settings.has_custom_network =
                is_none("cni") || settings_of(server).cni().is_some_and(|cni| cni == "none");
            settings.applies_dns = settings_of(server).kubernetes_dns();
        }
    }
    settings
}

/// Returns a setting of the node as text: the one that is installed, or else the inventory's.
fn node_setting(run: &Run<'_>, host: &HostRun, key: &str) -> Option<String> {
    if let Some(config) = built_in_config(run, host) {
        return config.get(key).map(|value| drop_ins::arguments(value).join(" "));
    }
    let facts = host.facts().filter(|_| run.fleet.distribution == Distribution::K3s);
    let installed = facts.and_then(|facts| facts.k3s.iter().find_map(|it| it.settings.get(key)));
    installed.map(|values| values.join(" ")).or_else(|| settings_of(host).config_text(key))
}

fn built_in_config(run: &Run<'_>, host: &HostRun) -> Option<Json> {
    let location = run.cluster.locations.get(host.name()).filter(|node| node.k3s.is_none())?;
    let Ok(ReadResult::File(Some(bytes))) = host.host_state.answer(&location.config_read())? else {
        return None;
    };
    drop_ins::parse(&location.layout.config_file, &String::from_utf8_lossy(bytes))
}

fn is_switched_on(run: &Run<'_>, host: &HostRun, key: &str) -> bool {
    node_setting(run, host, key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}
