//! Refuses to turn off a packaged component that applications use, while nothing replaces it.
//!
//! The verification of a node cannot notice this: it no longer expects a component that is turned off,
//! and the rules of kube-proxy keep working until a pod moves.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::observed::ReadError;
use k3sup_rs_core::problem::Problem;

use super::service_addresses::has_address_condition;
use super::{Intent, Observation, Verdict, notice};

/// A part of a distribution on which the traffic of applications depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Component {
    CoreDns,
    KubeProxy,
    Traefik,
    ServiceLb,
}

impl Component {
    const ALL: [Self; 4] = [Self::CoreDns, Self::KubeProxy, Self::Traefik, Self::ServiceLb];

    fn name(self) -> &'static str {
        match self {
            Self::CoreDns => "coredns",
            Self::KubeProxy => "kube-proxy",
            Self::Traefik => "traefik",
            Self::ServiceLb => "servicelb",
        }
    }

    fn effect(self) -> &'static str {
        match self {
            Self::CoreDns => "pods would resolve no names",
            Self::KubeProxy => "each Service would stop working when its pods change",
            Self::Traefik => "the Ingresses would get no requests",
            Self::ServiceLb => "the Services of type LoadBalancer would lose their addresses",
        }
    }

    /// Returns parts of the names of the workloads that commonly do its job.
    fn replacements(self) -> &'static [&'static str] {
        match self {
            Self::CoreDns => &["coredns", "kube-dns"],
            Self::KubeProxy => &["cilium", "calico", "kube-router", "kube-proxy", "antrea", "ovn"],
            Self::Traefik => &["ingress", "traefik", "gateway", "envoy", "haproxy", "cilium"],
            Self::ServiceLb => &["metallb", "purelb", "kube-vip", "cilium", "loxilb"],
        }
    }

    /// Returns whether `workload` is a part of the component itself.
    fn owns(self, workload: &str) -> bool {
        match self {
            Self::CoreDns => workload == "Deployment kube-system/coredns",
            Self::KubeProxy => false,
            Self::Traefik => workload == "Deployment kube-system/traefik",
            Self::ServiceLb => workload.starts_with("DaemonSet kube-system/svclb-"),
        }
    }

    /// Returns whether applications depend on it, if the workloads called `serving` have a ready pod.
    fn is_needed(self, serving: &[&str], has_ingresses: bool) -> bool {
        let mut applications = serving.iter().filter(|it| !it.contains(" kube-system/"));
        let mut parts = serving.iter().filter(|it| self.owns(it));
        let is_used = match self {
            Self::CoreDns => parts.next().is_some() && applications.next().is_some(),
            Self::KubeProxy => applications.next().is_some(),
            Self::Traefik => parts.next().is_some() && has_ingresses,
            Self::ServiceLb => parts.any(|it| has_ingresses || !it.contains("/svclb-traefik")),
        };
        let replaces = |name: &&str| {
            !name.starts_with("Service ")
                && !self.owns(name)
                && !Self::ServiceLb.owns(name)
                && self.replacements().iter().any(|part| name.contains(part))
        };
        is_used && !serving.iter().any(replaces)
    }
}

/// Fails if applications need one of the components that the inventory turns off.
pub(super) fn are_unused(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    // The built-in node's components are among the objects that `--tags workloads` prunes.
    if intent.is_partial && observation.is_k3s() {
        return Ok(Vec::new());
    }
    let (disabled, mut problems) = (intent.newly_disabled(), Vec::new());
    if disabled.iter().any(|name| name == "local-storage") && has_local_claims(observation)? {
        problems.push(notice(
            "the inventory turns off local-storage, which claims use. Their volumes keep working, but no new claim of the class local-path gets a volume, and the files of deleted ones stay".to_owned(),
        ));
    }
    let mut leaving = Vec::from(Component::ALL);
    leaving.retain(|component| disabled.iter().any(|name| name == component.name()));
    if !leaving.is_empty() {
        let serving = observation
            .applications()?
            .workloads
            .iter()
            .filter(|workload| !workload.ready_on.is_empty());
        let serving: Vec<&str> = serving.map(|workload| workload.name.as_str()).collect();
        let has_ingresses =
            !observation.objects("/apis/networking.k8s.io/v1/ingresses?limit=1")?.is_empty();
        // The built-in node's load balancer has no pods, and hands its Services over as soon as a replacement runs.
        let has_addresses = leaving.contains(&Component::ServiceLb)
            && has_address_condition(observation, "/status", "True")?;
        leaving.retain(|component| {
            component.is_needed(&serving, has_ingresses)
                || (has_addresses && *component == Component::ServiceLb)
        });
    }
    if leaving.is_empty() {
        return Ok(problems);
    }
    let lines = leaving.iter().map(|part| format!("without {}, {}", part.name(), part.effect()));
    let message = format!(
        "the inventory turns off components that applications use, and no known replacement runs\n{}",
        lines.collect::<Vec<_>>().join("\n")
    );
    let keep = Remedy::manual("keep these components in the inventory until a replacement runs")
        .then(Remedy::manual("turn them off in a later run"));
    let accept = Remedy::again_with("--keep-changes")
        .when("you have another replacement, or accept the interruption");
    problems.push(Problem::new(message, keep).or(accept).nothing_changed());
    Ok(problems)
}

fn has_local_claims(observation: &Observation<'_, '_>) -> Result<bool, ReadError> {
    let claims = observation.objects("/api/v1/persistentvolumeclaims")?;
    let mut classes = claims.iter().filter_map(|claim| claim.pointer("/spec/storageClassName"));
    Ok(classes.any(|class| class == "local-path"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_is_needed_only_if_it_is_used_and_has_no_replacement() {
        use Component::{CoreDns, KubeProxy, ServiceLb, Traefik};
        let packaged = [
            "Deployment kube-system/coredns",
            "Service kube-system/kube-dns",
            "Deployment kube-system/traefik",
            "DaemonSet kube-system/svclb-traefik-1a",
        ];
        let web = "Deployment shop/web";
        for (others, has_ingresses, expected) in [
            (&[][..], false, &[][..]),
            (&[web], false, &[CoreDns, KubeProxy]),
            (&[web], true, &[CoreDns, KubeProxy, Traefik, ServiceLb]),
            (&["DaemonSet kube-system/svclb-web-2b"], false, &[ServiceLb]),
            (&[web, "DaemonSet kube-system/cilium"], true, &[CoreDns]),
            (
                &[web, "Deployment dns/coredns", "DaemonSet metallb-system/speaker"],
                true,
                &[KubeProxy, Traefik],
            ),
        ] {
            let serving = [&packaged[..], others].concat();
            let needed =
                Component::ALL.into_iter().filter(|it| it.is_needed(&serving, has_ingresses));
            assert_eq!(needed.collect::<Vec<_>>(), expected, "{others:?}");
        }
    }
}
