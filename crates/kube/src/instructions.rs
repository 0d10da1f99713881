//! Carries out the executor's Kubernetes instructions.

use std::time::{Duration, Instant};

use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiBody, ApiError, ApiQuery, ApiRequest, ApiVerb, ManifestReport,
    PodProbe, ReadResult,
};
use serde_json::Value as Json;

use crate::client::{FAILOVER_TIME, POLL_INTERVAL, retry};
use crate::cluster_objects::PODS;
use crate::health::heartbeats;
use crate::maintenance::withdrawal;
use crate::objects::Node;
use crate::watch::Watch;
use crate::{
    Client, ClusterObjects, conditions, controller_probe, health, maintenance, manifests,
    node_metadata, pod_probe, rollouts, workloads,
};

/// Answers a query.
pub async fn answer(client: &Client, query: ApiQuery) -> Result<ReadResult, ApiError> {
    let objects = &ClusterObjects::new(client);
    let answer = match query {
        ApiQuery::Get(path) => ApiAnswer::Response(client.text(&path).await.map(ApiBody)),
        ApiQuery::Maintenance(request) => {
            ApiAnswer::Maintenance(maintenance::plan(client, &request).await?)
        }
        ApiQuery::DrainObstacles(request) => {
            ApiAnswer::DrainObstacles(maintenance::obstacles(client, &request).await?)
        }
        ApiQuery::InMaintenance(node) => {
            ApiAnswer::Flag(maintenance::is_unfinished(client, &node).await?)
        }
        ApiQuery::NodeMetadata(nodes) => {
            ApiAnswer::Changes(node_metadata::plan(client, &nodes).await?)
        }

        ApiQuery::ManifestSet(set) => ApiAnswer::Manifests(manifests::plan(client, &set).await?),
        ApiQuery::WorkloadsRecovered(node) => {
            return maintenance::check_recovered(client, &node).await.map(ReadResult::Ready);
        }
        ApiQuery::NodesReady(names) => {
            return Ok(ReadResult::Ready(check_ready(objects, &names).await));
        }
        ApiQuery::NodeHealth => ApiAnswer::Health(health::read_nodes(objects).await?.into()),
        ApiQuery::ClusterHealth => {
            ApiAnswer::Health(Box::pin(health::read_all(objects)).await?.into())
        }
        ApiQuery::HealthProbes(probes) => {
            ApiAnswer::HealthProbes(health::run_probes(client, probes).await)
        }
        ApiQuery::Workloads => ApiAnswer::Workloads(workloads::read(objects).await?),
        ApiQuery::Applications => ApiAnswer::Applications(Box::pin(rollouts::read(objects)).await?),
        ApiQuery::Conditions(request) => {
            ApiAnswer::Conditions(Box::pin(conditions::check_conditions(client, &request)).await?)
        }
        ApiQuery::PodChange { timeout_ms } => {
            let mut pods = Watch::start(client, PODS).await;
            ApiAnswer::Flag(pods.changed_within(Duration::from_millis(timeout_ms)).await)
        }
        ApiQuery::NodeEffects(nodes) => {
            ApiAnswer::NodeEffects(retry(|| workloads::placement::effects(client, &nodes)).await?)
        }
        ApiQuery::Readmission(restarts) => ApiAnswer::PodRejections(
            Box::pin(workloads::readmission::rejections(objects, &restarts)).await?,
        ),
        ApiQuery::ServingSilentNodes(nodes) => {
            let names = Box::pin(heartbeats::serving_silent(client, nodes)).await?;
            return Ok(ReadResult::Names(Some(names)));
        }
        ApiQuery::ReadyMovablePods(node) => {
            let pods = maintenance::planning::movable_pods(client, &node, "").await?;
            let ready = pods.iter().filter(|pod| pod.is_ready());
            return Ok(ReadResult::Names(Some(
                ready.map(|it| it.metadata.qualified_name()).collect(),
            )));
        }
        ApiQuery::SandboxFailures => {
            // `None` says that they are unknown.
            return Ok(ReadResult::Names(pod_probe::sandbox_failures(client).await.ok()));
        }
    };
    Ok(ReadResult::Kubernetes(answer))
}

/// Performs an action.
pub async fn perform(client: &Client, action: ApiAction) -> Result<ApiAnswer, ApiError> {
    match action {
        ApiAction::Send(request) => return Ok(ApiAnswer::Response(client.send(request).await)),
        ApiAction::ProbePods { nodes, timeout_ms } => {
            let probes = pod_probe::probe(client, nodes, Duration::from_millis(timeout_ms))
                .await
                .into_iter();
            let inconclusive = |error: ApiError| PodProbe::Inconclusive(error.to_string());
            let probes = probes.map(|(node, result)| (node, result.unwrap_or_else(inconclusive)));
            return Ok(ApiAnswer::PodProbes(probes.collect()));
        }

        ApiAction::ProbeControllers { timeout_ms } => {
            let fault = controller_probe::fault(client, None, Duration::from_millis(timeout_ms));
            fault.await?.map(ApiError::other).map_or(Ok(()), Err)?;
        }
        ApiAction::ProbeReplacements(earlier) => {
            let admitted =
                Box::pin(workloads::replacements::probe(&ClusterObjects::new(client), &earlier))
                    .await?;
            return Ok(ApiAnswer::Replacements(admitted));
        }
        ApiAction::RenewLeases(nodes) => heartbeats::renew(client, &nodes).await?,
        ApiAction::StartMaintenance(request) => maintenance::start(client, &request).await?,
        ApiAction::FinishMaintenance { node, uncordon, timeout_ms } => {
            maintenance::finish(client, &node, uncordon, timeout_ms.map(Duration::from_millis))
                .await?;
        }
        ApiAction::EvictPods { node, workloads } => {
            maintenance::evict_one_of_each(client, &node, workloads).await?;
        }
        ApiAction::SetNodeMetadata(nodes) => node_metadata::apply(client, &nodes).await?,

        ApiAction::ApplyManifestSet { set, timeout_ms } => {
            let (mut report, timeout) =
                (ManifestReport::default(), timeout_ms.map(Duration::from_millis));
            report.failure =
                manifests::apply(client, &set, timeout, &mut report.warnings).await.err();
            return Ok(ApiAnswer::Manifests(report));
        }
        ApiAction::Put { path, object } => retry(|| put(client, &path, &object)).await?,
        ApiAction::RewriteSecrets => crate::credentials::rewrite_secrets(client).await?,
        ApiAction::RecordRollouts { pending, finished } => {
            rollouts::pending::record(client, &pending, &finished).await?;
        }
        ApiAction::ReplaceStuckPod(set) => {
            return Ok(ApiAnswer::Flag(
                rollouts::replace_stuck_pod(client, &set.into()).await?.is_some(),
            ));
        }
        ApiAction::EvictStalePods(request) => {
            Box::pin(maintenance::evict_stale_pods(client, &request)).await?;
        }
        ApiAction::WithdrawPods(nodes) => withdrawal::withdraw_running(client, &nodes).await?,
        ApiAction::Delete(path) => delete(client, &path).await?,
    }
    Ok(ApiAnswer::Done)
}

/// The controller manager removes this taint a moment after the node has become Ready.
const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";

async fn check_ready(objects: &ClusterObjects<'_>, names: &[String]) -> Result<(), String> {
    let nodes = objects.nodes().await.map_err(|error| error.to_string())?;
    for name in names {
        let node = nodes.iter().find(|node| node.metadata.name == *name);
        if let Some(problem) = node.map_or(Some("it has not registered"), Node::problem) {
            return Err(format!("{name} is not Ready: {problem}"));
        }
        if node.is_some_and(|it| it.spec.taints.iter().any(|taint| taint.key == NOT_READY_TAINT)) {
            return Err(format!("{name} still has the taint {NOT_READY_TAINT}"));
        }
    }
    Ok(())
}

async fn put(client: &Client, path: &str, object: &ApiBody) -> Result<(), ApiError> {
    let (verb, path) = match client.find::<Json>(path).await? {
        Some(_) => (ApiVerb::Update, path),
        None => (ApiVerb::Create, path.rsplit_once('/').map_or(path, |(collection, _)| collection)),
    };
    let request = ApiRequest { verb, path: path.to_owned(), body: Some(object.clone()) };
    client.send(request).await.map(drop)
}

/// Requests the deletion of the object at `path`. The routes to the pods of a Node go with it, so this
/// takes them out of their Services, in which they would stay for a minute.
pub async fn start_deletion(client: &Client, path: &str) -> Result<(), ApiError> {
    client.delete(path).await?;
    if let Some(node) = path.strip_prefix("/api/v1/nodes/") {
        drop(withdrawal::withdraw(client, &[node.to_owned()]).await);
    }
    Ok(())
}

/// Waits for the deletion, because a finalizer would otherwise delete a node that has rejoined.
pub(crate) async fn delete(client: &Client, path: &str) -> Result<(), ApiError> {
    retry(|| start_deletion(client, path)).await?;
    let deadline = Instant::now() + FAILOVER_TIME;
    loop {
        let object = retry(|| client.find::<Json>(path)).await?;
        if object.is_none_or(|object| object.pointer("/metadata/deletionTimestamp").is_none()) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(ApiError::other(format!(
                "{path} is still being deleted: see its finalizers"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
