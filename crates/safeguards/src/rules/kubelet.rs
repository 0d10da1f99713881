//! Refuses the restart of a kubelet that would end its running pods, for its new limits or its Node's labels,
//! and the restart of a node that would lose its kubelet.

use std::collections::BTreeSet;

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_cluster::k3s::ComponentSettings;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{ApiAnswer, ApiQuery, KubeletRestart, PodRejection, ReadResult};

use super::{Intent, Observation, RestartKind, Verdict, node_changes, notice};
use crate::survey::components::KUBELET;
use crate::survey::components::file_destinations;

const MAX_PODS: &str = "max-pods";
const SYSCTLS: &str = "allowed-unsafe-sysctls";
const HARD_THRESHOLDS: &str = "eviction-hard";
const MEMORY_SIGNAL: &str = "memory.available";

const DEFAULT_MAX_PODS: u32 = 110;

/// The unsafe sysctls that K3s allows for its load balancer, unless the user gives a list (k3s
/// `pkg/daemons/agent/agent_linux.go`).
const K3S_SYSCTLS: [&str; 2] = ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"];

/// What applies to a kubelet in place of a setting that the inventory lacks.
#[derive(Clone, Copy)]
struct Defaults {
    is_k3s: bool,
    /// Whether the inventory gives it no further file, which might have the setting.
    are_certain: bool,
}

/// Returns the limits that the kubelet of `node` gets with the settings `after`, as far as they are new.
fn restart(
    node: &str,
    before: &ComponentSettings,
    after: &ComponentSettings,
    defaults: Defaults,
) -> KubeletRestart {
    let is_new = |name: &str| before.items(name) != after.items(name);
    let number = |name: &str| after.value(name)?.parse::<u32>().ok();
    let mut restart = KubeletRestart { node: node.to_owned(), ..KubeletRestart::default() };
    if is_new(MAX_PODS) || is_new("pods-per-core") {
        let default = (is_new(MAX_PODS) && defaults.are_certain).then_some(DEFAULT_MAX_PODS);
        restart.max_pods = after.value(MAX_PODS).map_or(default, |it| it.parse().ok());
        restart.pods_per_core = number("pods-per-core");
    }
    for resource in ["cpu", "memory"] {
        let [old, new] = [before, after].map(|it| reservations(it, resource));
        if old != new {
            restart.reserved.insert(resource.to_owned(), new);
        }
    }
    for name in [HARD_THRESHOLDS, "eviction-soft"] {
        for signal in [MEMORY_SIGNAL, "nodefs.available", "imagefs.available"] {
            let [old, new] = [before, after].map(|it| it.entry(name, signal));
            let new = new.filter(|it| old.as_ref() != Some(it));
            restart.thresholds.extend(new.map(|it| (signal.to_owned(), it)));
        }
    }
    if is_new(SYSCTLS) && (defaults.are_certain || after.items(SYSCTLS).is_some()) {
        restart.former_sysctls = sysctls(before, defaults);
        restart.sysctls = sysctls(after, defaults);
    }
    restart
}

/// Returns the amounts of `resource` that pods cannot request.
fn reservations(kubelet: &ComponentSettings, resource: &str) -> Vec<String> {
    let reserved = ["system-reserved", "kube-reserved"].map(|it| kubelet.entry(it, resource));
    let threshold = kubelet.entry(HARD_THRESHOLDS, MEMORY_SIGNAL).filter(|_| resource == "memory");
    reserved.into_iter().chain([threshold]).flatten().collect()
}

fn sysctls(kubelet: &ComponentSettings, defaults: Defaults) -> Vec<String> {
    let given = kubelet.items(SYSCTLS);
    let has_own = defaults.is_k3s && (given.is_none() || kubelet.is_addition(SYSCTLS));
    let own = K3S_SYSCTLS.into_iter().filter(|_| has_own).map(str::to_owned);
    own.chain(given.into_iter().flatten()).collect()
}

/// Returns the kubelets that restart with new settings, and notices about those settings.
fn with_new_settings(
    intent: &Intent,
    observation: &Observation<'_, '_>,
) -> Result<(Vec<KubeletRestart>, Vec<Problem>), ReadError> {
    let (mut restarts, mut notices) = (Vec::new(), Vec::new());
    for node in node_changes::of(intent, observation)? {
        // A new release comes with a drain.
        if !node.has_kubelet || !intent.restarts(node.host) || observation.gets_release(node.host) {
            continue;
        }
        let (name, [before, after]) = (node.host.name(), node.component(KUBELET));
        for flag in after.overriding_flags() {
            let message = format!(
                "`{flag}` in `{KUBELET}` overrides the same setting in `kubelet_config`; remove one of them"
            );
            notices.push(notice(message).on(name));
        }
        let files = file_destinations(node.host);
        let defaults = Defaults {
            is_k3s: observation.is_k3s(),
            are_certain: !["kubelet.conf.d", "config.yaml.d"]
                .iter()
                .any(|folder| files.contains(folder))
                && ["config", "config-dir"].iter().all(|flag| after.value(flag).is_none()),
        };
        restarts.push(restart(observation.cluster().node_name(name), &before, &after, defaults));
    }
    Ok((restarts, notices))
}

/// Fails if restarted kubelets would end pods. It only warns of a replica that moves to another node.
pub(super) fn keeps_its_pods(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let cluster = observation.cluster();
    let kubelets = observation.hosts().filter(|host| cluster.has_kubelet(host.name()));
    // A drain has checks of its own, but the only node gets none. It may not need the restart.
    let is_drained = matches!(intent.restart, RestartKind::Reboot | RestartKind::NewBinary);
    let (restarts, mut problems) = match intent.restart {
        RestartKind::NewSettings => with_new_settings(intent, observation)?,
        RestartKind::Outage => return Ok(Vec::new()),
        _ if is_drained && kubelets.clone().count() > 1 => return Ok(Vec::new()),
        _ => {
            let hosts = kubelets.filter(|host| intent.restarts(host) && observation.is_ready(host));
            let nodes = hosts.map(|host| cluster.node_name(host.name()).to_owned());
            (
                nodes.map(|node| KubeletRestart { node, ..KubeletRestart::default() }).collect(),
                Vec::new(),
            )
        }
    };
    if restarts.is_empty() {
        return Ok(problems);
    }
    let rejections = observation.ask(ApiQuery::Readmission(restarts), |answer| match answer {
        ReadResult::Kubernetes(ApiAnswer::PodRejections(rejections)) => Some(rejections),
        _ => None,
    })?;
    let outages: Vec<_> =
        rejections.iter().filter(|pod| !pod.is_survivable && !is_drained).collect();
    if outages.is_empty() {
        problems.extend(rejections.iter().map(|PodRejection { node, problem, step, .. }| {
            notice(format!("when {node} restarts, {problem}; to avoid that, {step}"))
        }));
        return Ok(problems);
    }
    let lines: Vec<_> =
        outages.iter().map(|pod| format!("{}: {}", pod.node, pod.problem)).collect();
    let steps: BTreeSet<&String> = outages.iter().map(|pod| &pod.step).collect();
    let remedy = steps.into_iter().map(Remedy::manual).fold(Remedy::default(), Remedy::then);
    let problem = Problem::new(lines.join("\n"), remedy.then_again())
        .headed("these kubelets would not keep their running pods")
        .or(Remedy::again_with("--keep-changes").to("end those pods"));
    problems.push(problem.nothing_changed());
    Ok(problems)
}

/// Fails if a restarting node loses its kubelet while pods run on it, because nothing would move them.
/// A node that has lost it earlier has no ready pods.
pub(super) fn strands_no_pod(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let (cluster, mut problems) = (observation.cluster(), Vec::new());
    for host in
        intent.restarting.iter().filter(|host| !intent.is_partial && !cluster.has_kubelet(host))
    {
        let query = ApiQuery::ReadyMovablePods(cluster.node_name(host).to_owned());
        let pods = observation.ask(query, |answer| match answer {
            ReadResult::Names(pods) => pods.as_ref(),
            _ => None,
        })?;
        if !pods.is_empty() {
            let message = format!(
                "`disable-agent` would stop the kubelet of {host} without moving the pods {}",
                list(pods)
            );
            let remedy = Remedy::manual("remove `disable-agent` from the inventory").then_again();
            problems.push(Problem::new(message, remedy).nothing_changed());
        }
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    const K3S: Defaults = Defaults { is_k3s: true, are_certain: true };

    fn of(arguments: &[&str], file: Json) -> ComponentSettings {
        ComponentSettings::new(&json!({ "kubelet-arg": arguments }), "kubelet-arg").with_file(file)
    }

    #[test]
    fn a_setting_that_only_moves_to_the_file_is_no_new_limit() {
        let flags = ["max-pods=50", "system-reserved=cpu=1", "allowed-unsafe-sysctls=net.*"];
        let file = json!({ "maxPods": 50, "systemReserved": { "cpu": "1" }, "allowedUnsafeSysctls": ["net.*"] });
        let found = restart("", &of(&flags, Json::Null), &of(&["v=2"], file), K3S);
        assert_eq!(found, KubeletRestart::default());
    }

    #[test]
    fn a_removed_setting_returns_to_its_default_unless_another_file_may_have_it() {
        let before = of(&["max-pods=250", "allowed-unsafe-sysctls=net.*"], Json::Null);
        let after = ComponentSettings::default();
        let found = restart("", &before, &after, K3S);
        assert_eq!(found.max_pods, Some(110));
        assert_eq!(found.former_sysctls, ["net.*"]);
        assert_eq!(found.sysctls, K3S_SYSCTLS);
        let uncertain = Defaults { are_certain: false, ..K3S };
        assert_eq!(restart("", &before, &after, uncertain), KubeletRestart::default());
    }

    #[test]
    fn new_limits_are_collected_and_a_list_of_sysctls_replaces_that_of_k3s() {
        let flags = ["eviction-hard=memory.available<5%", "allowed-unsafe-sysctls=kernel.sem"];
        let after = of(&flags, json!({ "kubeReserved": { "memory": "1Gi" } }));
        let found = restart("", &ComponentSettings::default(), &after, K3S);
        assert_eq!(json!(found.reserved), json!({ "memory": ["1Gi", "5%"] }));
        assert_eq!(json!(found.thresholds), json!([["memory.available", "5%"]]));
        assert_eq!(found.former_sysctls, K3S_SYSCTLS);
        assert_eq!(found.sysctls, ["kernel.sem"]);
    }
}
