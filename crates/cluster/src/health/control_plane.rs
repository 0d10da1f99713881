//! Judges the store, the nodes' services, the API servers and the controllers.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::Aspect;
use k3sup_rs_protocol::view::ClusterView;

use super::{HealthFacts, HealthScope, HostHealthFacts, bad, good, unknown, warning};

pub(super) fn assess(facts: &HealthFacts) -> Vec<Problem<Aspect>> {
    let mut all = vec![store(facts.store())];
    for host in &facts.hosts {
        let found = service(host).into_iter().chain(api_server(host));
        all.extend(found.chain(controllers(facts, host)).map(|it| it.on(&host.name)));
    }
    let has_api = facts.hosts.iter().any(|host| host.api_server.is_some() || host.has_kubelet);
    if has_api && facts.scope > HealthScope::ControlPlane && facts.objects.is_none() {
        let reason = facts.objects_error.as_deref().unwrap_or("no API server is ready");
        let message = format!("Nodes, kubelets, pods, Services and DNS were not checked: {reason}");
        all.push(unknown(Aspect::Node, message));
    }
    all
}

fn store(view: Option<&ClusterView>) -> Problem<Aspect> {
    let problem = match view {
        None => "no server responds".to_owned(),
        Some(view) if view.leader_id.is_none() => {
            "the store has no leader that a quorum follows".to_owned()
        }
        Some(view) if view.alarms.is_empty() => return good(Aspect::Store),
        Some(view) => format!("the store has the alarm {}", view.alarms.join(", ")),
    };
    bad(Aspect::Store, problem)
}

fn service(host: &HostHealthFacts) -> Vec<Problem<Aspect>> {
    let view = match (&host.contact, &host.view) {
        (None, _) => return Vec::new(),
        (Some(Err(reason)), _) => {
            return vec![bad(Aspect::Reach, format!("it cannot be reached: {reason}"))];
        }
        (_, None) => return vec![bad(Aspect::Service, "its node does not respond")],
        (_, Some(view)) => view,
    };
    let mut all = vec![if view.ready {
        good(Aspect::Service)
    } else {
        let reason = view.not_ready_reason.as_deref().unwrap_or("no reason given");
        bad(Aspect::Service, format!("its node is not ready: {reason}"))
    }];
    if let Some(kubernetes) = &view.kubernetes {
        all.push(match &kubernetes.problem {
            None => good(Aspect::Components),
            Some(problem) => bad(Aspect::Components, problem),
        });
        let warnings = kubernetes.warnings.iter();
        all.extend(warnings.map(|it| warning(Aspect::Components, it)));
    }
    all
}

fn api_server(host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    Some(match host.api_server.as_ref()? {
        Err(error) if !host.serves_api() => {
            let message =
                format!("its API server (kube-apiserver) is not ready: {}", reason(error));
            bad(Aspect::ApiServer, message).advise(Remedy::restart(&host.name))
        }
        _ => good(Aspect::ApiServer),
    })
}

/// Shortens a response of `/readyz`, which lists every check, to the failed ones.
fn reason(error: &ApiError) -> String {
    let failed = error.message.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<&str> = failed.filter_map(|line| line.split(' ').next()).collect();
    if failed.is_empty() {
        return error.to_string();
    }
    format!("these checks fail: {}", failed.join(", "))
}

/// Any server could take over an expired Lease, so it shows a fault on each of them.
fn controllers(facts: &HealthFacts, host: &HostHealthFacts) -> Option<Problem<Aspect>> {
    let objects = facts.objects.as_ref().filter(|_| host.serves_api() && !host.is_down())?;
    let is_writable = facts.store().is_some_and(|view| view.alarms.is_empty());
    if facts.settings.skips_leader_election
        || !is_writable
        || objects.unread.contains_key(&Aspect::Controllers)
    {
        return None;
    }
    if !objects.denied_controllers.is_empty() {
        // An API server creates the default roles and bindings again when it starts.
        let message = format!(
            "a default ClusterRole or ClusterRoleBinding is missing, so these may not do their work: {}",
            objects.denied_controllers.join(", ")
        );
        let first = facts.hosts.iter().find(|it| it.serves_api() && !it.is_down())?;
        return (first.name == host.name)
            .then(|| bad(Aspect::Controllers, message).advise(Remedy::restart(&host.name)));
    }
    if objects.idle_controllers.is_empty() {
        return Some(good(Aspect::Controllers));
    }
    let message = format!(
        "neither this server nor another has an active {}: the leader's Lease is not renewed",
        objects.idle_controllers.join(" or ")
    );
    Some(bad(Aspect::Controllers, message).advise(Remedy::restart(&host.name)))
}
