//! Judges the new settings that have a [`Hazard`] in the table of flags, and those that would have no effect.
#![expect(clippy::unnecessary_wraps, reason = "the signature of a rule")]

use k3sup_rs_cluster::change_plan::{SettingChange, list};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::health::WorkloadState;
use k3sup_rs_protocol::k3s::flags::Hazard;
use k3sup_rs_protocol::layout::external_installation;
use k3sup_rs_runner::hosts::host::HostRun;

use super::{Intent, Observation, Verdict, all, notice};

const DEFAULT_PORT: &str = "6443";
const DEFAULT_NODE_PORTS: &str = "30000-32767";

/// Refuses the changes that a restarting node would not use. On an adopted host, the inventory's
/// settings are in the last file.
pub(super) fn take_effect(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let is_adopted = |host: &HostRun| {
        let installation =
            || external_installation(host.distribution, host.fleet.role?, host.facts()?);
        installation().is_some()
    };
    let nodes =
        observation.targets().filter(|(host, _)| intent.restarts(host) && !is_adopted(host));
    let found =
        all(nodes
            .map(|(host, location)| Ok((host, observation.overridden_changes(host, location)?))))?;
    let remedy = Remedy::manual("delete the setting from that file").then_again();
    let mut problems = Vec::new();
    for (host, lines) in found {
        problems.extend(
            lines
                .into_iter()
                .map(|line| Problem::new(line, remedy.clone()).on(host.name()).nothing_changed()),
        );
    }
    Ok(problems)
}

/// Refuses to move a working server of K3s to another port.
pub(super) fn server_port(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let applies = observation.is_k3s() && !intent.is_partial;
    let changes =
        intent.hazards().filter(|(_, hazard, _)| applies && matches!(hazard, Hazard::ServerPort));
    let problem = |(key, _, change): (&str, Hazard, &SettingChange)| {
        let wanted = change.after.as_deref().unwrap_or(DEFAULT_PORT);
        let servers =
            observation.hosts().filter(|host| host.is_server() && observation.is_ready(host));
        let mut ports = servers.filter_map(|host| {
            Some(host.facts()?.k3s.first()?.setting(key).unwrap_or(DEFAULT_PORT))
        });
        let port = ports.find(|port| *port != wanted)?;
        let message = format!(
            "`{key}` cannot change from {port} to {wanted}: an existing server of K3s does not start with another port"
        );
        let remedy = Remedy::manual(format!("set it to {port} again")).then_again();
        Some(Problem::new(message, remedy).nothing_changed())
    };
    Ok(changes.filter_map(problem).collect())
}

/// Names the Services whose node ports a new range excludes.
pub(super) fn node_port_range(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let mut notices = Vec::new();
    for (.., change) in
        intent.hazards().filter(|(_, hazard, _)| matches!(hazard, Hazard::NodePorts))
    {
        notices.extend(
            excluded_node_ports(change, &observation.applications()?.workloads).map(notice),
        );
    }
    Ok(notices)
}

/// Names the removed settings that K3s leaves on a Node.
pub(super) fn annotations(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let describe = |(setting, hazard, change): (&str, Hazard, &SettingChange)| {
        let (Hazard::Annotation(key), None) = (hazard, &change.after) else { return None };
        let hosts =
            [&change.hosts, &intent.restarting].into_iter().find(|hosts| !hosts.is_empty())?;
        let nodes: Vec<&str> =
            hosts.iter().map(|host| observation.cluster().node_name(host)).collect();
        Some(notice(format!(
            "K3s keeps a removed `{setting}` on the Node. After this run, remove it with `kubectl annotate node {} {key}-`; \
             the Node's status follows within five minutes",
            nodes.join(" ")
        )))
    };
    Ok(intent.hazards().filter(|_| observation.is_k3s()).filter_map(describe).collect())
}

/// Describes the Services whose node ports are outside the range that `change` sets.
fn excluded_node_ports(change: &SettingChange, workloads: &[WorkloadState]) -> Option<String> {
    let range = change.after.as_deref().unwrap_or(DEFAULT_NODE_PORTS);
    let (first, last) = range.split_once('-')?;
    let allowed = first.parse::<u16>().ok()?..=last.parse().ok()?;
    let mut excluded = Vec::new();
    for service in workloads {
        let ports = service.ports.keys().chain(&service.local_ports);
        let ports = ports.filter(|it| it.ip().is_unspecified() && !allowed.contains(&it.port()));
        excluded.extend(ports.map(|it| format!("{} ({})", service.name, it.port())));
    }
    (!excluded.is_empty()).then(|| {
        format!(
            "the range {range} excludes the node ports of {}. They stay open, but a Service cannot be created again with such a port; widen the range, or give these Services other ports",
            list(&excluded)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_port_outside_the_new_range_is_named() {
        let mut service = WorkloadState::default();
        "Service shop/web".clone_into(&mut service.name);
        service.ports =
            ["10.43.0.9:80", "0.0.0.0:8080"].map(|it| (it.parse().unwrap(), String::new())).into();
        let warning = |range: Option<&str>| {
            let change =
                SettingChange { after: range.map(str::to_owned), ..SettingChange::default() };
            excluded_node_ports(&change, std::slice::from_ref(&service))
        };
        assert!(warning(None).unwrap().contains("of Service shop/web (8080). "));
        assert_eq!(warning(Some("8000-32767")), None);
    }
}
