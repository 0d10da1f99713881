//! The findings about applications that have no ready pod.

use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::health::{
    Aspect, ClusterObjects, HealthProbe, NodeState, ObjectFault, WorkloadCause, WorkloadState,
};

use super::{HealthFacts, bad, warning};

const NO_READY_POD: &str = "no ready pod";
const NO_CONNECTION: &str = "no connection";

/// The values of the findings about an application that is down. Their messages have these words too.
pub(crate) const OUTAGES: [&str; 2] = [NO_READY_POD, NO_CONNECTION];

/// [`Aspect::Dns`] reports this one.
const CLUSTER_DNS: &str = "Deployment kube-system/coredns";

pub(super) fn assess(objects: &ClusterObjects) -> Vec<Problem<Aspect>> {
    // A control plane without Nodes is not meant to run pods.
    let workloads = objects.workloads.iter().flatten().filter(|_| !objects.nodes.is_empty());
    let unconnected = workloads.clone().filter(|it| selects_nothing(it, workloads.clone()));
    let unconnected = unconnected.map(|service| {
        warning(Aspect::Workloads, format!("{} selects no pod", service.name))
            .advise("correct its selector, or delete it if its application is gone")
            .with_value("no pod")
    });
    workloads
        .clone()
        .filter(|it| it.desired > 0 && it.ready_on.is_empty())
        .filter(|it| it.kind() != "Service" && it.name != CLUSTER_DNS)
        .map(|it| outage(it, &objects.nodes))
        .chain(unconnected)
        .collect()
}

/// Finds the Services that have a ready pod, but no port that accepts a connection.
pub(super) fn closed_services(facts: &HealthFacts) -> Vec<Problem<Aspect>> {
    let Some(client) = facts.service_client() else { return Vec::new() };
    let assess = |(service, addresses): (&WorkloadState, Vec<_>)| {
        let failure = |address: &_| client.failure(&HealthProbe::Connect(*address));
        let reasons: Vec<&str> = addresses.iter().map(failure).collect::<Option<_>>()?;
        let (name, address, reason) = (&service.name, addresses.first()?, reasons.first()?);
        let message =
            format!("{name} has a ready pod, but accepts {NO_CONNECTION} at {address} ({reason})");
        let step = "make its `targetPort` the port on which its pods listen, and let them listen on all addresses, not only on localhost";
        Some(warning(Aspect::Workloads, message).advise(step).with_value(NO_CONNECTION))
    };
    // Such a Service has an open port, although its probe fails whenever it reaches the wrong workload.
    let is_shared = |service: &WorkloadState| {
        let mut faults = facts.objects.iter().flat_map(|it| &it.faults);
        faults.any(
            |it| matches!(it, ObjectFault::RefusedShare(share) if share.service == service.name),
        )
    };
    facts.open_services().filter(|(service, _)| !is_shared(service)).filter_map(assess).collect()
}

/// Returns whether `service` has an address but no pods, and no workload beside it may be the reason.
fn selects_nothing<'a>(
    service: &WorkloadState,
    mut all: impl Iterator<Item = &'a WorkloadState>,
) -> bool {
    let is_idle = |it: &WorkloadState| it.kind() != "Service" && it.ready_on.is_empty();
    service.desired == 0
        && !service.ports.is_empty()
        && !all.any(|it| is_idle(it) && it.namespace() == service.namespace())
}

fn outage(workload: &WorkloadState, nodes: &[NodeState]) -> Problem<Aspect> {
    let namespace = workload.namespace();
    let (message, events) = (workload.to_string(), format!("`kubectl -n {namespace} get events`"));
    let stopped: Vec<_> = nodes.iter().filter(|it| it.is_cordoned_by_stop).collect();
    let assessment = match workload.cause() {
        WorkloadCause::Cluster if !stopped.is_empty() => {
            bad(Aspect::Workloads, message).advise(super::nodes::uncordon(&stopped))
        }
        WorkloadCause::Cluster => bad(Aspect::Workloads, message).advise(format!(
            "remove what keeps its pods from being created or placed; see {events}. Kubernetes may take some minutes to try again. \
             If a pod stays Pending, delete it, because it keeps the settings with which it was created"
        )),
        WorkloadCause::Application => warning(Aspect::Workloads, message)
            .advise(format!("correct the application; see its logs and {events}")),
        WorkloadCause::Starting => warning(Aspect::Workloads, message)
            .advise(format!("unless it is still starting, see its logs and {events}")),
    };
    assessment.with_value(NO_READY_POD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_without_pods_is_reported_unless_a_workload_explains_it() {
        let state =
            |name: &str| WorkloadState { name: name.to_owned(), ..WorkloadState::default() };
        let mut service = state("Service shop/web");
        let mut deployment = state("Deployment shop/web");
        service.ports.insert("10.43.0.80:80".parse().unwrap(), "80".to_owned());
        assert!(!selects_nothing(&service, [&service, &deployment].into_iter()));
        deployment.ready_on.push("a".to_owned());
        assert!(selects_nothing(&service, [&service, &deployment].into_iter()));
    }
}
