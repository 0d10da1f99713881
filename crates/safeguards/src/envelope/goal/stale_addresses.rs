//! Replaces the pods that have an address from their node's former network, which no other node reaches.

use std::collections::BTreeSet;

use k3sup_rs_cluster::change_plan::{ChangePlan, list};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::health::{Applications, StalePod};
use k3sup_rs_protocol::{ApiAction, Maintenance};
use k3sup_rs_runner::event::{Event, Status};

use crate::Run;
use crate::health::has_custom_network;
use crate::transaction::{api, drains};

/// A host of the run with such pods.
pub(super) struct Target<'a> {
    index: usize,
    host: String,
    request: Maintenance,
    pods: &'a [StalePod],
}

impl Target<'_> {
    fn names(&self) -> String {
        list(&self.pods.iter().map(|pod| &pod.name).collect::<Vec<_>>())
    }
}

pub(super) fn targets<'a>(run: &Run<'_>, applications: &'a Applications) -> Vec<Target<'a>> {
    if applications.stale_pods.is_empty() || has_custom_network(run) {
        return Vec::new();
    }
    let hosts = run.hosts.iter().enumerate().filter(|(_, it)| !it.observe_only && !it.is_out);
    let targets = hosts.filter_map(|(index, host)| {
        let pods = applications.stale_pods.get(run.cluster.node_name(host.name()))?;
        Some(Target {
            index,
            host: host.name().to_owned(),
            request: drains::maintenance(&run.cluster, host),
            pods,
        })
    });
    targets.collect()
}

/// Returns the workloads of the pods.
pub(super) fn workloads(targets: &[Target<'_>]) -> BTreeSet<String> {
    targets.iter().flat_map(|it| it.pods).map(|pod| pod.workload.clone()).collect()
}

/// Adds the replacements to `plan`. Those on a Node that the run has yet to register are not known.
pub(in crate::envelope) fn plan(run: &Run<'_>, applications: &Applications, plan: &mut ChangePlan) {
    for target in targets(run, applications) {
        let text = format!("replace the pods that other nodes cannot reach: {}", target.names());
        plan.drift.entry(text).or_default().push(target.host);
    }
}

/// Evicts the pods, and counts that as a change of their hosts.
pub(super) async fn evict(run: &mut Run<'_>, targets: &[Target<'_>]) -> Result<(), Failure> {
    for target in targets {
        run.changed = true;
        run.update_recap(target.index, Status::Changed, false, true);
        if run.context.options.check {
            continue;
        }
        let name = "Replace the pods that other nodes cannot reach".to_owned();
        run.context.emit(&Event::Task { name, handler: false });
        let problem = format!(
            "{}: the Node was registered again with another network, so other nodes could not reach {}",
            target.host,
            target.names()
        );
        if let Err(error) =
            api::perform(run, ApiAction::EvictStalePods(target.request.clone())).await
        {
            let message = run.context.masker.mask(&format!("{problem}\n{error}"));
            let repair = Remedy::manual("remove that obstacle").then(Remedy::up());
            return Err(Failure::new(ExitCode::HostFailed, message).hint(repair.to_string()));
        }
        run.context.warn(format!("{problem}; their controllers replace them"));
    }
    Ok(())
}
