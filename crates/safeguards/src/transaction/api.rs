//! Sends an instruction to the Kubernetes API through the first server that carries it out.

use std::time::{Duration, Instant};

use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::health::{Applications, WorkloadState};
use k3sup_rs_protocol::{
    ApiAction, ApiAnswer, ApiError, ApiQuery, Change, ChangeResult, KubernetesApi, Read, ReadResult,
};
use k3sup_rs_runner::hosts::reconnect::ChangeOutcome;
use k3sup_rs_runner::waiter::Waiter;

use crate::Run;
use crate::node::progress::change_with_progress;

/// The least pause between two observations, however often pods change.
const PAUSE_MIN: Duration = Duration::from_millis(100);

const NO_SERVER: &str = "no API server responds";

/// Returns the indices of the reachable servers that run an API server.
fn all_servers(run: &Run<'_>) -> Vec<(usize, KubernetesApi)> {
    let hosts = run.hosts.iter().enumerate().filter(|(_, host)| host.lost_reason.is_none());
    hosts
        .filter_map(|(index, host)| {
            let location = run.cluster.locations.get(host.name())?;
            location.api_server_read()?;
            Some((index, location.kubernetes.as_ref()?.api.clone()?))
        })
        .collect()
}

/// Returns the indices of the servers that were ready when they were last observed. If there are none,
/// returns all, because the run may have repaired them since.
pub(super) fn servers(run: &Run<'_>) -> Vec<(usize, KubernetesApi)> {
    let mut servers = all_servers(run);
    let is_ready = |(index, _): &(usize, KubernetesApi)| {
        run.hosts.get(*index).is_some_and(|host| {
            run.cluster.is_ready(host.name()) || run.cluster.view(host).is_some_and(|it| it.ready)
        })
    };
    if servers.iter().any(is_ready) {
        servers.retain(is_ready);
    }
    servers
}

/// Answers `queries` in one round trip. The next server gets those that have failed.
pub(crate) async fn read_all(
    run: &mut Run<'_>,
    queries: &[ApiQuery],
) -> Vec<Result<ReadResult, ApiError>> {
    let mut answers: Vec<_> = queries.iter().map(|_| Err(ApiError::other(NO_SERVER))).collect();
    for (index, api) in servers(run) {
        let open = answers.iter_mut().zip(queries).filter(|(answer, _)| answer.is_err());
        let (open, reads): (Vec<_>, Vec<_>) = open
            .map(|(answer, query)| {
                (answer, Read::Kubernetes { api: api.clone(), query: query.clone() })
            })
            .unzip();
        let Some(host) = run.hosts.get_mut(index).filter(|_| !reads.is_empty()) else { continue };
        let user = host.observing_user();
        let results = host.read_all_uncached(&run.context, user.as_deref(), reads).await;
        for (answer, result) in open.into_iter().zip(results.into_iter().flatten()) {
            *answer = result.map_err(|error| ApiError::other(error.message));
        }
    }
    answers
}

pub(crate) async fn read(run: &mut Run<'_>, query: ApiQuery) -> Result<ReadResult, ApiError> {
    read_all(run, &[query]).await.pop().unwrap_or_else(|| Err(unexpected_reply()))
}

pub(crate) async fn ask(run: &mut Run<'_>, query: ApiQuery) -> Result<ApiAnswer, ApiError> {
    match read(run, query).await? {
        ReadResult::Kubernetes(answer) => Ok(answer),
        _ => Err(unexpected_reply()),
    }
}

/// Returns whether any API server says that it is ready.
pub(crate) async fn is_ready(run: &mut Run<'_>) -> bool {
    let answer = ask(run, ApiQuery::Get("/readyz".to_owned())).await;
    matches!(answer, Ok(ApiAnswer::Response(Ok(_))))
}

/// Describes the workloads that the maintenance of `node` has recorded, and that are known to lack pods.
pub(super) async fn unrecovered(run: &mut Run<'_>, node: &str) -> Option<String> {
    match read(run, ApiQuery::WorkloadsRecovered(node.to_owned())).await {
        Ok(ReadResult::Ready(result)) => result.err(),
        _ => None,
    }
}

pub(crate) async fn text(run: &mut Run<'_>, path: &str) -> Result<String, ApiError> {
    match ask(run, ApiQuery::Get(path.to_owned())).await? {
        ApiAnswer::Response(body) => Ok(body?.0),
        _ => Err(unexpected_reply()),
    }
}

/// Returns the object or list at `path`, if it can be read.
pub(crate) async fn get(run: &mut Run<'_>, path: &str) -> Option<serde_json::Value> {
    match ask(run, ApiQuery::Get(path.to_owned())).await {
        Ok(ApiAnswer::Response(Ok(body))) => serde_json::from_str(&body.0).ok(),
        _ => None,
    }
}

pub(crate) async fn perform(run: &mut Run<'_>, action: ApiAction) -> Result<ApiAnswer, ApiError> {
    perform_on(run, None, action).await
}

/// Like [`perform`], but tries only the server with the index `only`, if that is given. That server
/// need not have been ready, because the run may have restarted it since.
pub(super) async fn perform_on(
    run: &mut Run<'_>,
    only: Option<usize>,
    action: ApiAction,
) -> Result<ApiAnswer, ApiError> {
    let mut reason = NO_SERVER.to_owned();
    let candidates = match only {
        Some(only) => all_servers(run).into_iter().filter(|it| it.0 == only).collect(),
        None => servers(run),
    };
    for (index, api) in candidates {
        let Some(host) = run.hosts.get_mut(index) else { continue };
        let (user, changes) =
            (host.writing_user(), vec![Change::Kubernetes { api, action: action.clone() }]);
        let outcome =
            Box::pin(change_with_progress(&run.context, host, user.as_deref(), changes)).await;
        let Ok(ChangeOutcome::Results(mut results)) = outcome else { continue };
        match results.pop() {
            Some(Ok(ChangeResult::Kubernetes(answer))) => return Ok(answer),
            Some(Ok(_)) => return Ok(ApiAnswer::Done),
            Some(Err(error)) if run.context.is_interrupted() => {
                return Err(ApiError::other(error.message));
            }
            Some(Err(error)) => reason = error.message,
            None => {}
        }
    }
    Err(ApiError::other(reason))
}

pub(super) async fn workloads(run: &mut Run<'_>) -> Result<Vec<WorkloadState>, ApiError> {
    match ask(run, ApiQuery::Workloads).await? {
        ApiAnswer::Workloads(workloads) => Ok(workloads),
        _ => Err(unexpected_reply()),
    }
}

pub(crate) async fn applications(run: &mut Run<'_>) -> Result<Applications, ApiError> {
    match ask(run, ApiQuery::Applications).await? {
        ApiAnswer::Applications(applications) => Ok(applications),
        _ => Err(unexpected_reply()),
    }
}

/// Pauses `waiter` until a pod changes, for at most `limit`. `reason` is the unmet condition.
pub(crate) async fn await_pod_change(
    run: &mut Run<'_>,
    waiter: &mut Waiter,
    reason: &str,
    limit: Duration,
) -> Result<(), Failure> {
    let (started_at, timeout_ms) = (Instant::now(), limit.as_millis().try_into().unwrap_or(0));
    let rest = match ask(run, ApiQuery::PodChange { timeout_ms }).await {
        Ok(ApiAnswer::Flag(true)) => Duration::ZERO,
        _ => limit.saturating_sub(started_at.elapsed()),
    };
    waiter.retry_within(&*run.context, reason, rest.max(PAUSE_MIN)).await.map(drop)
}

pub(crate) fn unexpected_reply() -> ApiError {
    ApiError::other("the host sent an unexpected reply")
}
