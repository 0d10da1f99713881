//! Turns assessments into `doctor`'s findings, with the steps that repair each fault.

use super::{Aspect, Assessment, ClusterHealth};
use crate::checks::{Check, ClusterFacts, Finding, Severity};

/// The steps that repair a fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Remedy {
    /// The step that k3sup-rs cannot take, which comes first.
    manual_step: Option<String>,
    /// The arguments of the k3sup-rs commands that follow.
    commands: Vec<String>,
}

impl Remedy {
    fn describe(&self, cluster: &ClusterFacts) -> Option<String> {
        let run = |arguments: &String| match cluster.inventory.as_str() {
            "" => format!("run `k3sup-rs {arguments}`"),
            inventory => format!("run `k3sup-rs {arguments} -i {inventory}`"),
        };
        let steps: Vec<String> =
            self.manual_step.iter().cloned().chain(self.commands.iter().map(run)).collect();
        (!steps.is_empty()).then(|| steps.join("; then "))
    }
}

impl Assessment {
    /// Advises a step that k3sup-rs cannot take.
    pub(super) fn advise(mut self, step: impl Into<String>) -> Self {
        self.remedy.manual_step = Some(step.into());
        self
    }

    /// Advises running k3sup-rs with `arguments`.
    pub(super) fn then_run(mut self, arguments: &str) -> Self {
        self.remedy.commands.push(arguments.to_owned());
        self
    }

    /// Advises a restart, at which a node sets up its rules, routes, images and Node again.
    pub(super) fn then_restart(self, host: &str) -> Self {
        self.then_run(&format!("restart --limit {host}"))
    }

    fn finding(&self, cluster: &ClusterFacts) -> Finding {
        let check = match self.aspect {
            Aspect::PodNetwork => Check::PodNetwork,
            Aspect::Dns => Check::Dns,
            Aspect::Claims => Check::Volumes,
            Aspect::LoadBalancers | Aspect::NetworkPolicies => Check::Workloads,
            _ => Check::Kubernetes,
        };
        Finding {
            check,
            host: self.host.clone(),
            severity: self.severity,
            value: self.value.clone(),
            message: self.message.clone(),
            why: impact(self.aspect).unwrap_or(check.why()),
            action: self.remedy.describe(cluster),
            forceable: false,
            fixable: false,
        }
    }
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
        Aspect::Claims => "a pod does not start until its claims have volumes",
        Aspect::LoadBalancers | Aspect::NetworkPolicies => {
            "Kubernetes accepts these objects even if nothing implements them"
        }
        _ => return None,
    })
}

impl ClusterHealth {
    /// Returns the findings about Kubernetes, causes first. Faults of hosts, services and the store
    /// are left to [`crate::checks::doctor`], which knows their causes.
    pub fn findings(&self, cluster: &ClusterFacts) -> Vec<Finding> {
        let has_lower_fault = |it: &Assessment| {
            let mut lower = self.faults().filter(|fault| fault.aspect < it.aspect);
            lower.any(|fault| fault.host.is_none() || fault.host == it.host)
        };
        let is_reported = |it: &&Assessment| match it.aspect {
            Aspect::ApiServer => !has_lower_fault(it),
            aspect => aspect > Aspect::ApiServer || it.severity == Severity::Warning,
        };
        self.assessments.iter().filter(is_reported).map(|it| it.finding(cluster)).collect()
    }
}
