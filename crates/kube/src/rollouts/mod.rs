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
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_protocol::ApiError;
use k3sup_rs_protocol::health::{Applications, Rollout, RolloutState};
use serde_json::Value as Json;

use self::assessment::Situation;
use crate::client::retry;
use crate::discovery::{ObjectName, object_path, pods_path};
use crate::manifests::charts;
use crate::objects::{Controller, Job};
use crate::workloads::{self, CONTROLLERS, deleted_claims, stale_addresses};
use crate::{Client, ClusterObjects};

/// The kind of the entries for releases that the built-in node installs.
pub(crate) const RELEASE: &str = "Helm release";

/// Returns `Kind namespace/name` for an object of which a server has sent only the displayed [`ObjectName`].
pub fn qualify(displayed: &str) -> String {
    let ObjectRef { kind, namespace, name } = displayed.into();
    ObjectName { kind, namespace, name, ..ObjectName::default() }.qualified().into()
}

/// Returns the entry of the release with this namespace and name.
pub(crate) fn release_entry((namespace, name): (&str, &str)) -> String {
    ObjectRef::new(RELEASE, namespace, name).into()
}

/// Returns the entry by which later runs remember that the object `entry` has lost all its pods, if it is a `DaemonSet`.
/// Any other one may have no pods on purpose.
pub fn stranded_entry(entry: &str) -> Option<String> {
    (ObjectRef::from(entry).kind == "DaemonSet").then(|| format!("Stranded {entry}"))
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
    (ObjectRef::from(object).kind == "Job").then(|| format!("Failed {object}"))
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

fn path(object: &ObjectRef, api: &str) -> String {
    object_path(api, &object.kind, &object.namespace, &object.name)
}

/// Records `entries` before their objects are applied, together with what the Services select until then. Returns a
/// warning if that is unknown: the control node refuses such a run, unless the user accepts it.
pub(crate) async fn begin(
    client: &Client,
    mut entries: BTreeSet<String>,
) -> Result<Option<String>, ApiError> {
    let selections = || async {
        let objects = ClusterObjects::new(client);
        let (services, controllers) =
            futures::try_join!(objects.services(), objects.controllers())?;
        Ok(selections::entries(services, controllers))
    };
    let selections = if entries.is_empty() { Ok(BTreeSet::new()) } else { retry(selections).await };
    entries.extend(selections.iter().flatten().cloned());
    pending::record(client, &entries, &BTreeSet::new()).await?;
    Ok(selections
        .err()
        .map(|error| format!("it is unknown whether the Services keep their pods: {error}")))
}

/// Reads the applications and their pending rollouts.
pub(crate) async fn read(objects: &ClusterObjects<'_>) -> Result<Applications, ApiError> {
    let (workloads, record) =
        futures::join!(workloads::read(objects), pending::Record::read(objects.client));
    let (workloads, record) = (workloads?, record?);
    let (nodes, pods) = (objects.node_states().await?, objects.pods().await?);
    let mut rollouts = Vec::new();
    let situation = if record.pending.is_empty() {
        Situation::default()
    } else {
        Situation::observe(objects, &nodes).await?
    };
    for entry in record.pending {
        let mut parts = assess(objects.client, &situation, &entry).await?;
        // An entry whose objects are gone has nothing left to wait for.
        parts.resize_with(parts.len().max(1), Rollout::default);
        for mut rollout in parts {
            rollout.entry.clone_from(&entry);
            test_shares(&situation, &mut rollout).await;
            rollouts.push(rollout);
        }
    }
    Ok(Applications {
        outdated: outdated::read(objects, &record.outdated, pods).await?,
        stale_pods: stale_addresses::find(pods, &nodes),
        nodes,
        workloads,
        rollouts,
    })
}

/// Holds back a complete `rollout` whose workload refuses its share of a Service's requests.
async fn test_shares(situation: &Situation<'_>, rollout: &mut Rollout) {
    if rollout.state != RolloutState::Complete {
        return;
    }
    let (Situation { services, pods, policies, .. }, object) =
        (situation, rollout.object.as_str().into());
    if let Some(share) =
        backends::refused_shares(services, pods, policies, Some(&object)).await.first()
    {
        let problem = format!("{share}; {}", share.remedy());
        // A chart may select pods that it does not mean to reach, which its user cannot correct.
        let is_own = rollout.object == rollout.entry;
        rollout.state =
            if is_own { RolloutState::Pending(problem) } else { RolloutState::Degraded(problem) };
    }
}

async fn assess(
    client: &Client,
    situation: &Situation<'_>,
    entry: &str,
) -> Result<Vec<Rollout>, ApiError> {
    if let Some((service, workload)) = selections::parse(entry) {
        return Ok(selections::failure(situation, service, workload).into_iter().collect());
    }
    let object @ ObjectRef { kind, namespace, name } = &ObjectRef::from(entry);
    if let Some((_, port)) = parse_port_entry(entry) {
        let service = situation.object("Service", namespace, name);
        return Ok(service.map(|it| only_port(it, port)).into_iter().collect());
    }
    Ok(match kind.as_str() {
        _ if entry == PACKAGED_DNS => vec![situation.packaged(namespace, name)],
        RELEASE => situation.release(namespace, name),
        "Stranded DaemonSet" => situation.stranded(namespace, name).into_iter().collect(),
        "HelmChart" => {
            let path = path(object, "helm.cattle.io/v1");
            let Some(chart) = client.find::<Json>(&path).await? else { return Ok(Vec::new()) };
            let (namespace, name) = charts::release(&chart);
            let mut rollouts = situation.release(namespace, name);
            let problem = charts::job_state(client, &chart, None).await?.problem(&chart);
            if let Some(problem) = problem.filter(|_| situation.runs_pods()) {
                let state = RolloutState::Pending(problem);
                rollouts.push(Rollout { object: entry.to_owned(), state, ..Rollout::default() });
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
            let job = client.find::<Job>(&path(object, "batch/v1")).await?;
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

/// Deletes the stuck pod of the `StatefulSet` called `name`, if it has one. Returns a note for the user.
pub(crate) async fn replace_stuck_pod(
    client: &Client,
    name: &ObjectRef,
) -> Result<Option<String>, ApiError> {
    let Some(set) = client.find::<Controller>(&path(name, "apps/v1")).await? else {
        return Ok(None);
    };
    let (objects, pods) =
        (ClusterObjects::new(client), client.list(&pods_path(&name.namespace)).await?);
    let Some(pod) = assessment::stuck_pod(&set, &pods, &objects.node_states().await?) else {
        return Ok(None);
    };
    if deleted_claims::used_by(&deleted_claims::find(objects.claims().await?, &pods), pod).is_some()
    {
        return Ok(None);
    }
    client.delete(&pod.path()).await?;
    Ok(Some(replacement_note(&name.to_string(), &pod.metadata.name)))
}

/// Explains why `pod` of the `StatefulSet` called `entry` was deleted.
pub fn replacement_note(entry: &str, pod: &str) -> String {
    format!(
        "{entry}: deleted the pod {pod}, which was outdated and not ready; Kubernetes would not have replaced it"
    )
}
