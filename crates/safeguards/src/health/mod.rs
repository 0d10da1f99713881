//! Collects the facts that [`k3sup_rs_cluster::health`] judges, in at most three round trips: the
//! state of each node and API server, then the objects from one server, then each host's probes.

mod settings;

use std::collections::BTreeMap;

use k3sup_rs_cluster::checks::ClusterFacts;
use k3sup_rs_cluster::health::{ClusterHealth, HealthFacts, HealthScope, HostHealthFacts, assess};
use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::health::HealthProbeResult;
use k3sup_rs_protocol::{
    ApiAnswer, ApiError, ApiQuery, HostError, KubernetesApi, Read, ReadResult,
};
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::hosts::host::HostRun;

use self::settings::configured_facts;
pub(crate) use self::settings::has_custom_network;
use crate::Run;
use crate::address::NodeLocation;
use crate::policy::new_run;

type Reply = Result<ReadResult, HostError>;

/// Observes the health of a job's cluster, without changing anything.
///
/// # Errors
/// Fails if the limit or the token is invalid. Unreachable hosts are part of the result.
pub async fn observe(
    job: Job<'_>,
    scope: HealthScope,
    sink: &mut dyn EventSink,
) -> Result<ClusterHealth, Failure> {
    let mut run = new_run(job, sink)?;
    run.hosts.retain(|host| settings::is_contacted(host.fleet.role, scope));
    run.read_all(vec![vec![Read::Facts]; run.hosts.len()]).await;
    run.cluster.locate_nodes(&run.context.engine, &run.fleet, &run.hosts);
    Ok(observe_health(&mut run, scope).await)
}

impl NodeLocation {
    /// Returns the read that asks this server's own API server whether it is ready, if it has one.
    pub fn api_server_read(&self) -> Option<Read> {
        let mut api = self.kubernetes.as_ref()?.api.clone()?;
        match &self.k3s {
            Some(node) if !node.duties.api => return None,
            Some(_) => {}
            // The administrator's requests fail over to other servers, and the scheduler's do not.
            None => {
                let data_dir = &self.layout.data_dir;
                api.kubeconfig = format!("{data_dir}/kubernetes/kube-scheduler.kubeconfig");
            }
        }
        Some(Read::Kubernetes { api, query: ApiQuery::Get("/readyz".to_owned()) })
    }

    /// Returns the read for `query`. An agent has no API, and its probes need none.
    pub(crate) fn kubernetes_read(&self, query: ApiQuery) -> Read {
        let api = self.kubernetes.as_ref().and_then(|node| node.api.clone());
        let api = api.unwrap_or(KubernetesApi { kubeconfig: String::new(), k3s: None });
        Read::Kubernetes { api, query }
    }
}

/// Observes the cluster's health now. A host that does not respond stays in the run.
pub(crate) async fn observe_health(run: &mut Run<'_>, scope: HealthScope) -> ClusterHealth {
    let facts = configured_facts(run, scope);
    Box::pin(complete_health(run, facts, &[])).await
}

/// Observes Kubernetes for `doctor`. Nodes that did not respond to the survey of
/// `cluster` are not awaited again.
pub(crate) async fn kubernetes_health(run: &mut Run<'_>, cluster: &ClusterFacts) -> ClusterHealth {
    if run.cluster.locations.values().all(|location| location.kubernetes.is_none()) {
        return ClusterHealth::default();
    }
    let silent = cluster.hosts.iter().filter(|host| host.view.is_none());
    let silent: Vec<&str> = silent.map(|host| host.name.as_str()).collect();
    let mut facts = configured_facts(run, HealthScope::Full);
    facts.tests_services = true;
    Box::pin(complete_health(run, facts, &silent)).await
}

async fn complete_health(
    run: &mut Run<'_>,
    mut facts: HealthFacts,
    silent: &[&str],
) -> ClusterHealth {
    read_services(run, &mut facts, silent).await;
    if facts.scope > HealthScope::ControlPlane {
        read_objects(run, &mut facts).await;
    }
    if facts.scope == HealthScope::Full {
        run_probes(run, &mut facts).await;
    }
    let mut health = assess(&facts);
    for assessment in &mut health.assessments {
        assessment.message = run.context.masker.mask(&assessment.message);
    }
    health
}

async fn read_services(run: &mut Run<'_>, facts: &mut HealthFacts, silent: &[&str]) {
    let reads = |host: &HostHealthFacts, location: &NodeLocation| {
        if silent.contains(&host.name.as_str()) {
            return Vec::new();
        }
        [location.cluster_read()].into_iter().chain(location.api_server_read()).collect()
    };
    for (host, replies) in ask_hosts(run, &mut facts.hosts, &reads).await {
        let mut replies = replies.into_iter();
        if let Some(Ok(ReadResult::Cluster(view))) = replies.next() {
            host.view = view.map(|view| *view);
        }
        host.api_server = replies.next().map(|reply| match reply {
            Ok(ReadResult::Kubernetes(ApiAnswer::Response(response))) => response.map(drop),
            other => Err(ApiError::other(failure_reason(Some(other)))),
        });
    }
}

/// Reads the objects from the first ready API server that returns them.
async fn read_objects(run: &mut Run<'_>, facts: &mut HealthFacts) {
    let query = match facts.scope {
        HealthScope::Full => ApiQuery::ClusterHealth,
        _ => ApiQuery::NodeHealth,
    };
    let reads = |_: &HostHealthFacts, at: &NodeLocation| vec![at.kubernetes_read(query.clone())];
    for server in facts.hosts.iter_mut().filter(|host| host.serves_api()) {
        let replies = ask_hosts(run, std::slice::from_mut(server), &reads).await.pop();
        match replies.and_then(|(_, mut replies)| replies.pop()) {
            Some(Ok(ReadResult::Kubernetes(ApiAnswer::Health(objects)))) => {
                facts.objects = Some(*objects);
                return;
            }
            other => facts.objects_error = Some(failure_reason(other)),
        }
    }
}

async fn run_probes(run: &mut Run<'_>, facts: &mut HealthFacts) {
    let plan = facts.clone();
    let reads = |host: &HostHealthFacts, location: &NodeLocation| {
        let probes = Some(plan.probes(host)).filter(|probes| !probes.is_empty());
        Vec::from_iter(probes.map(|it| location.kubernetes_read(ApiQuery::HealthProbes(it))))
    };
    for (host, mut replies) in ask_hosts(run, &mut facts.hosts, &reads).await {
        let probes = plan.probes(host);
        let results = match replies.pop() {
            Some(Ok(ReadResult::Kubernetes(ApiAnswer::HealthProbes(results)))) => results,
            other => vec![HealthProbeResult::Inconclusive(failure_reason(other)); probes.len()],
        };
        host.probes = probes.into_iter().zip(results).collect();
    }
}

/// Performs the `reads` of all reachable `hosts` concurrently, and records a lost connection.
async fn ask_hosts<'h>(
    run: &mut Run<'_>,
    hosts: &'h mut [HostHealthFacts],
    reads: &dyn Fn(&HostHealthFacts, &NodeLocation) -> Vec<Read>,
) -> Vec<(&'h mut HostHealthFacts, Vec<Reply>)> {
    let (context, locations) = (&run.context, &run.cluster.locations);
    let mut runs: BTreeMap<String, &mut HostRun> =
        run.hosts.iter_mut().map(|run| (run.name().to_owned(), run)).collect();
    let reachable = hosts.iter_mut().filter(|host| host.contact == Some(Ok(())));
    let requests = reachable.filter_map(|host| {
        let (reads, run) = (reads(host, locations.get(&host.name)?), runs.remove(&host.name)?);
        (!reads.is_empty()).then_some(async move {
            let user = run.observing_user();
            match run.read_all_uncached(context, user.as_deref(), reads).await {
                Ok(replies) => Some((host, replies)),
                Err(error) => {
                    host.contact = Some(Err(error.to_string()));
                    None
                }
            }
        })
    });
    context.for_all_hosts(requests).await.into_iter().flatten().collect()
}

fn failure_reason(reply: Option<Reply>) -> String {
    match reply {
        Some(Err(error)) => error.message,
        Some(Ok(_)) => "the host sent an unexpected reply".to_owned(),
        None => "the host did not reply".to_owned(),
    }
}
