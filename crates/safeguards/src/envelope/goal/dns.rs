//! The part of a goal that concerns the cluster's DNS, without which hardly any application works.

use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::health::{Applications, WorkloadState};
use k3sup_rs_protocol::layout::Distribution;

use super::deployed::server_settings;
use crate::Run;
use crate::envelope::Envelope;

fn coredns(applications: &Applications) -> Option<&WorkloadState> {
    applications.workloads.iter().find(|it| it.name == "Deployment kube-system/coredns")
}

/// Returns whether this run must wait for the `CoreDNS` that K3s deploys itself, as it does for the built-in
/// node's, which is among its manifests. Only the runs that create a cluster answer for it.
pub(super) fn is_due(run: &Run<'_>, envelope: &Envelope, applications: &Applications) -> bool {
    let is_new = {
        let state = envelope.state.lock();
        state.observed.installed.is_empty() || state.history.has_only_failed(&envelope.id)
    };
    let is_left_to_the_user = || {
        let config = |key: &str| server_settings(run)?.config_text(key);
        // Without kube-proxy, it cannot reach the API until the user has installed a replacement.
        config("disable").is_some_and(|it| it.split(',').any(|name| name.trim() == "coredns"))
            || config("disable-kube-proxy").is_some_and(|it| it.eq_ignore_ascii_case("true"))
    };
    is_new
        && run.fleet.distribution == Distribution::K3s
        && !run.context.options.check
        && !applications.nodes.is_empty()
        && coredns(applications).is_none_or(|it| it.ready_on.is_empty())
        && runs_pods(run)
        && !is_left_to_the_user()
}

/// Lab hosts run no pods, and `pod_check: false` says that they need not start.
pub(super) fn runs_pods(run: &Run<'_>) -> bool {
    run.hosts.iter().all(|host| host.lab_root().is_empty())
        && server_settings(run).is_none_or(NodeSettings::pod_check)
}

/// Says that the cluster's DNS has no ready pod, and why.
pub(super) fn describe(applications: &Applications) -> Option<String> {
    let dns = coredns(applications).filter(|it| it.desired > 0 && it.ready_on.is_empty())?;
    let reason = dns.problem.as_ref().map_or("it has no pod", |(_, reason)| reason.as_str());
    Some(format!("DNS does not serve ({reason})"))
}
