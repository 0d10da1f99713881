//! Refuses to turn off a packaged component that applications use, while nothing replaces it.
//!
//! The verification of a node cannot notice this: it no longer expects a component that is turned off,
//! and the rules of kube-proxy keep working until a pod moves.

use k3sup_rs_cluster::health::Applications;
use k3sup_rs_core::advice::{Refusal, Remedy};
use k3sup_rs_core::error::Failure;

use crate::Run;
use crate::transaction::api;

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

/// Fails if `applications` need one of the components called `disabled`, or might.
pub(super) async fn check(
    run: &mut Run<'_>,
    disabled: &[String],
    applications: Option<&Applications>,
) -> Result<(), Failure> {
    if disabled.iter().any(|it| it == "local-storage") && has_local_claims(run).await {
        run.context.warn(
            "the inventory turns off local-storage, which claims use. Their volumes keep working, but no new claim of the class local-path gets a volume, and the files of deleted ones stay".to_owned(),
        );
    }
    let is_leaving = |it: &Component| disabled.iter().any(|name| name == it.name());
    let mut leaving: Vec<Component> = Component::ALL.into_iter().filter(is_leaving).collect();
    // Without an API, the run creates or repairs the cluster.
    let Some(first) = leaving.first().filter(|_| run.cluster.has_working_api()) else {
        return Ok(());
    };
    let Some(Applications { workloads, .. }) = applications else {
        let message = format!(
            "the inventory turns off {}, and the API does not list the workloads that may use it",
            first.name()
        );
        let wait = Remedy::manual("wait until `k3sup-rs doctor` checks the workloads").then_again();
        return Err(Refusal::new(message, wait)
            .or(Remedy::again_with("--keep-changes").to("turn it off without that check"))
            .nothing_changed()
            .into());
    };
    let serving = workloads.iter().filter(|it| !it.ready_on.is_empty());
    let serving: Vec<&str> = serving.map(|it| it.name.as_str()).collect();
    let has_ingresses = has_ingresses(run).await.unwrap_or(true);
    leaving.retain(|it| it.is_needed(&serving, has_ingresses));
    if leaving.is_empty() {
        return Ok(());
    }
    let lines = leaving.iter().map(|it| format!("without {}, {}", it.name(), it.effect()));
    let message = format!(
        "the inventory turns off components that applications use, and no known replacement runs\n{}",
        lines.collect::<Vec<_>>().join("\n")
    );
    let keep = Remedy::manual("keep these components in the inventory until a replacement runs")
        .then(Remedy::manual("turn them off in a later run"));
    let accept = Remedy::again_with("--keep-changes")
        .when("you have another replacement, or accept the interruption");
    Err(Refusal::new(message, keep).or(accept).nothing_changed().into())
}

async fn has_ingresses(run: &mut Run<'_>) -> Option<bool> {
    Some(
        api::get(run, "/apis/networking.k8s.io/v1/ingresses?limit=1")
            .await?
            .pointer("/items/0")
            .is_some(),
    )
}

async fn has_local_claims(run: &mut Run<'_>) -> bool {
    let list = api::get(run, "/api/v1/persistentvolumeclaims").await.unwrap_or_default();
    let mut claims = list.get("items").and_then(|it| it.as_array()).into_iter().flatten();
    claims.any(|claim| claim.pointer("/spec/storageClassName").is_some_and(|it| it == "local-path"))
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
