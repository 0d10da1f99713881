//! Refuses the new settings that have a [`Hazard`] in the table of flags, if it applies to this cluster.
//! [`arguments`] does the same for the settings of the Kubernetes components.

mod addons;
mod arguments;
pub(super) mod kubelet;

use k3sup_rs_cluster::health::{Applications, WorkloadState};
use k3sup_rs_cluster::k3s::flags;
use k3sup_rs_cluster::k3s::flags::Hazard;
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;

use super::components;
use crate::Run;
use crate::transaction::check_domain;
use k3sup_rs_cluster::change_plan::{ChangePlan, SettingChange, list};
use k3sup_rs_runner::hosts::host::HostRun;

const DEFAULT_PORT: &str = "6443";
const DEFAULT_NODE_PORTS: &str = "30000-32767";

/// Fails if a setting of `plan` would harm the cluster. `applications` is `None` if they are unreadable.
pub(super) async fn check(
    run: &mut Run<'_>,
    plan: &ChangePlan,
    applications: Option<&Applications>,
) -> Result<(), Failure> {
    let (is_k3s, is_whole) =
        (run.fleet.distribution == Distribution::K3s, run.context.options.tags.is_empty());
    let (mut listed, mut disabled) = (Vec::new(), Vec::new());
    let workloads = applications.map_or(&[][..], |it| &it.workloads);
    for change in &plan.settings {
        let Some(flag) = change.name.strip_prefix("config.").and_then(flags::find) else {
            continue;
        };
        let is_switched_on = new_words(change).iter().any(|word| word == "true");
        match flag.hazard {
            Some(Hazard::ServerPort) if is_k3s && is_whole => check_port(run, flag.name, change)?,
            Some(Hazard::PodDomain) if plan.nodes.contains_key("restart") => {
                check_domain(run).await?;
            }
            Some(Hazard::NodePorts) => {
                if let Some(warning) = excluded_node_ports(change, workloads) {
                    run.context.warn(warning);
                }
            }
            Some(Hazard::DisablesListed) => listed.extend(new_words(change)),
            Some(Hazard::Disables(name)) if is_switched_on => disabled.push(name.to_owned()),
            Some(Hazard::Annotation(key)) if is_k3s && change.after.is_none() => {
                let hosts =
                    Some(&change.hosts).filter(|it| !it.is_empty()).or(plan.nodes.get("restart"));
                if let Some(hosts) = hosts {
                    warn_of_annotation(run, flag.name, key, hosts);
                }
            }
            Some(
                Hazard::ServerPort
                | Hazard::PodDomain
                | Hazard::Disables(_)
                | Hazard::Annotation(_),
            )
            | None => {}
        }
    }
    disabled.extend(listed.iter().cloned());
    // The built-in node's components are among the objects that `--tags workloads` prunes.
    if is_whole || !is_k3s {
        components::check(run, &disabled, applications).await?;
    }
    if is_whole && is_k3s {
        addons::check(run, &listed).await?;
    }
    let restarting = plan.nodes.get("restart").filter(|_| is_whole && run.cluster.has_kubernetes());
    if let Some(restarting) = restarting {
        let mut ports = workloads.iter().flat_map(|it| it.ports.keys().chain(&it.local_ports));
        let is_unknown = applications.is_none() && run.cluster.has_working_api();
        let has_node_ports = is_unknown || ports.any(|it| it.ip().is_unspecified());
        Box::pin(arguments::check(run, restarting, has_node_ports)).await?;
    }
    Ok(())
}

/// Returns the words that only the new value has, in lower case.
fn new_words(change: &SettingChange) -> Vec<String> {
    let [before, mut after] = [&change.before, &change.after].map(|value| {
        let words = value
            .iter()
            .flat_map(|it| it.split(|c: char| !c.is_alphanumeric() && !"-_./".contains(c)));
        words.map(str::to_lowercase).collect::<Vec<_>>()
    });
    after.retain(|word| !before.contains(word));
    after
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

/// Fails if `change` moves a working server to another port.
fn check_port(run: &Run<'_>, key: &str, change: &SettingChange) -> Result<(), Failure> {
    let wanted = change.after.as_deref().unwrap_or(DEFAULT_PORT);
    let installed = |host: &HostRun| {
        Some(host.facts()?.k3s.first()?.setting(key).unwrap_or(DEFAULT_PORT).to_owned())
    };
    let servers = run.hosts.iter().filter(|it| it.is_server() && run.cluster.is_ready(it.name()));
    let Some(port) = servers.filter_map(installed).find(|port| port != wanted) else {
        return Ok(());
    };
    let message = format!(
        "`{key}` cannot change from {port} to {wanted}: an existing server of K3s does not start with another port"
    );
    let remedy = Remedy::manual(format!("set it to {port} again")).then_again();
    Err(Refusal::new(message, remedy).nothing_changed().into())
}

fn warn_of_annotation(run: &Run<'_>, setting: &str, key: &str, hosts: &[String]) {
    let nodes: Vec<&str> = hosts.iter().map(|it| run.cluster.node_name(it)).collect();
    let nodes = nodes.join(" ");
    run.context.warn(format!(
        "K3s keeps a removed `{setting}` on the Node. After this run, remove it with `kubectl annotate node {nodes} {key}-`; \
         the Node's status follows within five minutes"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_hyphen_is_one_word() {
        let [before, after] =
            ["[traefik]", "[traefik, local-storage]"].map(|it| Some(it.to_owned()));
        assert_eq!(
            new_words(&SettingChange { before, after, ..SettingChange::default() }),
            ["local-storage"]
        );
    }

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
