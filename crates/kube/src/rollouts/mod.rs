//! Follows the objects that `up` has created or edited, until they serve their new revision.
//!
//! An object is recorded as `pending` before it is applied, so neither a killed run nor a failed one
//! loses it. The control node removes the entry once it has seen the object serve.

mod assessment;
pub(crate) mod backends;
mod manual_endpoints;
pub(crate) mod outdated;
pub(crate) mod pending;
mod selections;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use k3sup_rs_cluster::health::{Applications, Rollout, RolloutState};
use k3sup_rs_cluster::protocol::ApiError;
use serde_json::Value as Json;

use self::assessment::Situation;
use crate::client::retry;
use crate::discovery::{ObjectName, object_path};
use crate::health::list;
use crate::manifests::charts;
use crate::objects::{Controller, Job, Node, Pod};
use crate::workloads::{
    self, CONTROLLERS, SERVICES, WARNINGS, deleted_claims, list_controllers, stale_addresses,
};
use crate::{Client, escape};

/// The kind of the entries for releases that the built-in node installs.
pub(crate) const RELEASE: &str = "Helm release";

/// Returns `Kind namespace/name` for an object of which a server has sent only the displayed [`ObjectName`].
pub fn qualify(displayed: &str) -> String {
    let (kind, path) = displayed.split_once(' ').unwrap_or_default();
    let (namespace, name) = path.split_once('/').unwrap_or(("", path));
    let [kind, namespace, name] = [kind, namespace, name].map(str::to_owned);
    ObjectName { kind, namespace, name, ..ObjectName::default() }.qualified()
}

/// Returns the entry of the release with this namespace and name.
pub(crate) fn release_entry((namespace, name): (&str, &str)) -> String {
    format!("{RELEASE} {namespace}/{name}")
}

/// Returns the entry by which later runs remember that the object `entry` has lost all its pods, if it is a `DaemonSet`.
/// Any other one may have no pods on purpose.
pub fn stranded_entry(entry: &str) -> Option<String> {
    (split(entry).0 == "DaemonSet").then(|| format!("Stranded {entry}"))
}

/// Returns the entry by which later runs remember that `port` of `service` was open before an edit. The entry of
/// the Service itself would pass as long as another port is open.
pub fn port_entry(service: &str, port: u16) -> String {
    format!("Port {port} of {service}")
}

/// Returns the Service and the port of a [`port_entry`].
pub fn parse_port_entry(entry: &str) -> Option<(&str, u16)> {
    let (port, service) = entry.strip_prefix("Port ")?.split_once(" of ")?;
    Some((service, port.parse().ok()?))
}

/// Returns the objects whose edits `entry` follows: itself, the Service of a port, or a Service and its workload.
pub fn subjects(entry: &str) -> impl Iterator<Item = &str> {
    let entry = parse_port_entry(entry).map_or(entry, |(service, _)| service);
    let (object, workload) = selections::parse(entry).unwrap_or((entry, None));
    [object].into_iter().chain(workload)
}

/// The entry for the `CoreDNS` that K3s deploys itself.
pub const PACKAGED_DNS: &str = "Packaged Deployment kube-system/coredns";

/// Returns the entry by which later runs remember that `object` has failed, if it is a Job. One that removes
/// itself would otherwise count as done.
pub fn failure_entry(object: &str) -> Option<String> {
    object.starts_with("Job ").then(|| format!("Failed {object}"))
}

/// Returns whether the objects of this kind have a rollout.
pub(crate) fn is_followed(name: &ObjectName) -> bool {
    match name.group() {
        "" => ["Pod", "Service"].contains(&name.kind.as_str()),
        "apps" => CONTROLLERS.contains(&name.kind.as_str()),
        "batch" => name.kind == "Job",
        "helm.cattle.io" => name.kind == "HelmChart",
        _ => false,
    }
}

/// Splits `Kind namespace/name` into its three parts.
fn split(entry: &str) -> (&str, &str, &str) {
    let (kind, rest) = entry.rsplit_once(' ').unwrap_or_default();
    let (namespace, name) = rest.split_once('/').unwrap_or_default();
    (kind, namespace, name)
}

fn path(entry: &str, api: &str) -> String {
    let (kind, namespace, name) = split(entry);
    object_path(api, kind, namespace, name)
}

/// Records `entries` before their objects are applied, together with what the Services select until then.
pub(crate) async fn begin(client: &Client, mut entries: BTreeSet<String>) -> Result<(), ApiError> {
    if !entries.is_empty() {
        let read =
            || async { futures::try_join!(list(client, SERVICES), read_controllers(client)) };
        // The control node refuses a run that cannot list them, unless the user accepts that.
        let (services, controllers) = retry(read).await.unwrap_or_default();
        entries.extend(selections::entries(&services, &controllers));
    }
    pending::record(client, &entries, &BTreeSet::new()).await
}

/// Reads the applications and their pending rollouts.
pub(crate) async fn read(client: &Client) -> Result<Applications, ApiError> {
    let ((nodes, pods, services), record) =
        futures::try_join!(workloads::read_objects(client), pending::Record::read(client))?;
    let mut applications = Applications {
        workloads: workloads::read_with(client, &nodes, &pods, &services).await?,
        outdated: outdated::read(client, &record.outdated, &pods).await?,
        stale_pods: stale_addresses::find(&pods, &nodes),
        ..Applications::default()
    };
    if !record.pending.is_empty() {
        let controllers = read_controllers(client).await?;
        let situation = Situation {
            nodes: &nodes,
            pods: &pods,
            services: &services,
            controllers: &controllers,
            events: &list(client, WARNINGS).await?,
            policies: &list(client, "/apis/networking.k8s.io/v1/networkpolicies").await?,
        };
        for entry in record.pending {
            let mut rollouts = assess(client, &situation, &entry).await?;
            // An entry whose objects are gone has nothing left to wait for.
            rollouts.resize_with(rollouts.len().max(1), Rollout::default);
            for mut rollout in rollouts {
                rollout.entry.clone_from(&entry);
                if rollout.state == RolloutState::Complete
                    && let Some(share) = backends::refused_shares(
                        situation.services,
                        situation.pods,
                        situation.policies,
                        Some(&rollout.object),
                    )
                    .await
                    .first()
                {
                    let problem = format!("{share}; {}", share.remedy());
                    // A chart may select pods that it does not mean to reach, which its user cannot correct.
                    let is_own = rollout.object == entry;
                    rollout.state = if is_own {
                        RolloutState::Pending(problem)
                    } else {
                        RolloutState::Degraded(problem)
                    };
                }
                applications.rollouts.push(rollout);
            }
        }
    }
    applications.nodes = nodes;
    Ok(applications)
}

/// Returns each controller with its kind.
pub(crate) async fn read_controllers(
    client: &Client,
) -> Result<Vec<(&'static str, Controller)>, ApiError> {
    let mut controllers = Vec::new();
    for kind in CONTROLLERS {
        controllers.extend(list_controllers(client, kind).await?.into_iter().map(|it| (kind, it)));
    }
    Ok(controllers)
}

async fn assess(
    client: &Client,
    situation: &Situation<'_>,
    entry: &str,
) -> Result<Vec<Rollout>, ApiError> {
    if let Some((service, workload)) = selections::parse(entry) {
        return Ok(selections::failure(situation, service, workload).into_iter().collect());
    }
    let (kind, namespace, name) = split(entry);
    if let Some((_, port)) = parse_port_entry(entry) {
        let service = situation.object("Service", namespace, name);
        return Ok(service.map(|it| only_port(it, port)).into_iter().collect());
    }
    Ok(match kind {
        _ if entry == PACKAGED_DNS => vec![situation.packaged(namespace, name)],
        RELEASE => situation.release(namespace, name),
        "Stranded DaemonSet" => situation.stranded(namespace, name).into_iter().collect(),
        "HelmChart" => {
            let path = path(entry, "helm.cattle.io/v1");
            let Some(chart) = client.find::<Json>(&path).await? else { return Ok(Vec::new()) };
            let (namespace, name) = charts::release(&chart);
            let mut rollouts = situation.release(namespace, name);
            let problem = charts::job_state(client, &chart, None).await?.problem(&chart);
            if let Some(problem) = problem.filter(|_| situation.runs_pods()) {
                let mut job = Rollout::default();
                (job.object, job.state) = (entry.to_owned(), RolloutState::Pending(problem));
                rollouts.push(job);
            }
            rollouts
        }
        "Service" => {
            let mut rollout = situation.object(kind, namespace, name);
            if let Some((rollout, service)) =
                rollout.as_mut().zip(situation.find_service(namespace, name))
                && let Some(problem) = manual_endpoints::read_problem(client, service).await?
            {
                (rollout.state, rollout.has_failure) = (RolloutState::Pending(problem), true);
            }
            rollout.into_iter().collect()
        }
        "Job" => {
            let job = client.find::<Job>(&path(entry, "batch/v1")).await?;
            job.iter().map(|job| situation.job(job)).collect()
        }
        _ => situation.object(kind, namespace, name).into_iter().collect(),
    })
}

/// Reduces the rollout of a Service to the test of `port`. The run may not have edited the pods, so their state
/// is no reason to wait or to fail.
fn only_port(service: Rollout, port: u16) -> Rollout {
    Rollout {
        is_untested: matches!(service.state, RolloutState::Pending(_)),
        ports: service.ports.into_iter().filter(|(it, _)| it.port() == port).collect(),
        object: service.object,
        release: service.release,
        backends: service.backends,
        ..Rollout::default()
    }
}

/// Deletes the stuck pod of the `StatefulSet` called `entry`, if it has one. Returns a note for the user.
pub(crate) async fn replace_stuck_pod(
    client: &Client,
    entry: &str,
) -> Result<Option<String>, ApiError> {
    let Some(set) = client.find::<Controller>(&path(entry, "apps/v1")).await? else {
        return Ok(None);
    };
    let collection = format!("/api/v1/namespaces/{}/pods", escape(&set.metadata.namespace));
    let (nodes, pods) =
        futures::try_join!(client.list::<Node>("/api/v1/nodes"), client.list::<Pod>(&collection))?;
    let nodes: Vec<_> = nodes.iter().map(Node::state).collect();
    let Some(pod) = assessment::stuck_pod(&set, &pods, &nodes) else { return Ok(None) };
    if deleted_claims::used_by(&deleted_claims::read(client).await?, pod).is_some() {
        return Ok(None);
    }
    client.delete(&format!("{collection}/{}", escape(&pod.metadata.name))).await?;
    Ok(Some(replacement_note(entry, &pod.metadata.name)))
}

/// Explains why `pod` of the `StatefulSet` called `entry` was deleted.
pub fn replacement_note(entry: &str, pod: &str) -> String {
    format!(
        "{entry}: deleted the pod {pod}, which was outdated and not ready; Kubernetes would not have replaced it"
    )
}
