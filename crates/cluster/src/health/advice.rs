//! Files the faults of a cluster's health under `doctor`'s checks.

use k3sup_rs_core::problem::{Check, Problem, Severity};
use k3sup_rs_protocol::health::Aspect;

use super::ClusterHealth;

fn under_check(assessment: &Problem<Aspect>) -> Problem {
    let aspect = assessment.check;
    let mut problem = assessment.clone().under(match aspect {
        Aspect::PodNetwork => Check::PodNetwork,
        Aspect::Dns | Aspect::UpstreamDns => Check::Dns,
        Aspect::Claims => Check::Volumes,
        Aspect::LoadBalancers | Aspect::NetworkPolicies | Aspect::Workloads => Check::Workloads,
        _ => Check::Kubernetes,
    });
    problem.impact = impact(aspect).map(str::to_owned);
    if problem.value.is_empty() { problem.with_value(aspect.name()) } else { problem }
}

/// Returns why an aspect matters, unless its check says so already.
fn impact(aspect: Aspect) -> Option<&'static str> {
    Some(match aspect {
        Aspect::ApiServer => "without a ready API server, nothing can be deployed or rescheduled",
        Aspect::Controllers => "without them, no pod is created, scheduled or replaced",
        Aspect::Kubelet => "`kubectl logs`, `exec` and `port-forward` go through the kubelet",
        Aspect::Pods => "a Ready node keeps getting pods, even if it cannot start them",
        Aspect::ServiceRules => "pods reach the API, DNS and each other through Services",
        Aspect::Extensions => "the API server fails the requests that depend on an extension",
        Aspect::UpstreamDns => "pods resolve all names through the cluster's DNS",
        Aspect::Workloads => {
            "an application serves requests only through a ready pod that accepts them"
        }
        Aspect::HostPorts => "clients reach an ingress or a similar pod through its host ports",
        Aspect::Endpoints => "a Service sends its traffic to its endpoints, wherever its pods are",
        Aspect::Claims => "a pod does not start until its claims have volumes",
        Aspect::LoadBalancers | Aspect::NetworkPolicies => {
            "Kubernetes accepts these objects even if nothing implements them"
        }
        _ => return None,
    })
}

impl ClusterHealth {
    /// Returns the findings about Kubernetes, causes first. Faults of hosts, services and the store
    /// are left to [`crate::checks::diagnose`], which knows their causes.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let has_lower_fault = |it: &Problem<Aspect>| {
            let mut lower = self.faults().filter(|fault| fault.check < it.check);
            lower.any(|fault| fault.host().is_none() || fault.subject == it.subject)
        };
        let is_reported = |it: &&Problem<Aspect>| match it.check {
            Aspect::ApiServer => !has_lower_fault(it),
            aspect => aspect > Aspect::ApiServer || it.severity == Severity::Warning,
        };
        self.assessments.iter().filter(is_reported).map(under_check).collect()
    }
}
