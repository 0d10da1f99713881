//! Waits until the nodes show the goal of a command that has a supervisor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::health::{Applications, WorkloadCause, WorkloadState};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{ApiError, HttpRequest, Read, ReadResult};
use k3sup_rs_runner::waiter::Waiter;

use super::outcome::{Outcome, discount_absent, mark_unready, nodes};
use super::{Expectation, Goal, conclusion, describe_applications, dns, stale_addresses};
use crate::Run;
use crate::envelope::Envelope;
use crate::envelope::recording::now_unix_s;
use crate::observe::ClusterRun as _;
use crate::transaction::{api, keeps_changes, ports, workload_timeout};

/// The time in which the goal must show after the command's last step.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The time that a restore gives the pods, and `start` those that `stop` has not ended. They may have been broken before.
const OTHER_PODS_TIME: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT_MS: u64 = 15_000;

/// The cluster as a supervisor has found it, while it was still connected to all nodes.
pub(in crate::envelope) struct Start {
    /// The node of each reachable host that the command covers.
    targets: BTreeMap<String, String>,
    /// The nodes of the hosts that are unreachable or left out of a restore.
    unreachable: Vec<String>,
    unix_s: u64,
    views: Vec<ClusterView>,
}

fn views(run: &Run<'_>) -> Vec<ClusterView> {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    servers.filter_map(|host| run.cluster.view(host).cloned()).collect()
}

impl Start {
    pub(in crate::envelope) fn of(run: &Run<'_>, goal: Goal) -> Self {
        let (mut targets, mut unreachable) = (BTreeMap::new(), Vec::new());
        let hosts = run.hosts.iter();
        for host in hosts.filter(|it| matches!(it.fleet.role, Some(Role::Server | Role::Agent))) {
            let node = run.cluster.node_name(host.name()).to_owned();
            if host.is_out {
                unreachable.extend(matches!(goal, Goal::Restored(_)).then_some(node));
            } else if !host.observe_only {
                targets.insert(host.name().to_owned(), node);
            }
        }
        Self { targets, unreachable, unix_s: now_unix_s(), views: views(run) }
    }

    /// Returns the unreachable nodes that have sent no heartbeat since. The restored data calls them
    /// and their pods ready until Kubernetes notices their absence.
    fn absent(&self, run: &Run<'_>) -> Vec<String> {
        let nodes = || run.best_view().into_iter().flat_map(|view| &view.nodes);
        let is_back = |name: &String| {
            nodes().any(|it| it.name == *name && it.heartbeat_unix_s >= self.unix_s)
        };
        self.unreachable.iter().filter(|it| !is_back(it)).cloned().collect()
    }

    /// Reads the applications as they are now.
    async fn applications(&self, run: &mut Run<'_>) -> Result<Applications, ApiError> {
        let mut applications = api::applications(run).await?;
        discount_absent(&mut applications.workloads, &self.absent(run));
        Ok(applications)
    }
}

/// Waits for the goal, and concludes the command. `before` are the applications at its start, if the
/// API has listed them.
///
/// # Errors
/// Fails if the goal does not show in time.
pub(in crate::envelope) async fn observe(
    run: &mut Run<'_>,
    envelope: &Envelope,
    start: &Start,
    before: Option<&Applications>,
) -> Result<Option<[Option<String>; 2]>, Failure> {
    let (expectation, disrupted) = {
        let state = envelope.state.lock();
        (state.expectation.clone(), state.disrupted.len())
    };
    let (goal, options) = (envelope.spec.goal, &run.context.options);
    let is_partial = !options.tags.is_empty() || !options.skip_tags.is_empty();
    // The only server may have been replaced by one that was not there at the start.
    let is_blind = run.hosts.iter().all(|host| !run.cluster.locations.contains_key(host.name()));
    if matches!(goal, Goal::Own)
        || matches!(expectation, Expectation::Waived)
        || is_partial
        || is_blind
    {
        return Ok(None);
    }
    let starts_all = matches!(goal, Goal::Restored(_) | Goal::Started);
    let restores_pods = matches!(goal, Goal::Restored(_)) && dns::runs_pods(run);
    let needs_api = run.cluster.has_kubernetes() && (before.is_some() || starts_all);
    let had_stale_pods = before.is_none_or(|it| !it.stale_pods.is_empty());
    let workloads = before.map_or(&[][..], |it| &it.workloads);
    let before = nodes(&start.views, before.map_or(&[], |it| &it.nodes));
    let leaving: Vec<(&str, &str)> = envelope
        .leaving_nodes()
        .map(|host| (host, start.targets.get(host).map_or(host, String::as_str)))
        .collect();
    let leaving = leaving.as_slice();
    // The pods that an earlier attempt has evicted, or that ended with their node, are in no baseline of this run.
    let awaits_pods = goal == Goal::Replaced && !keeps_changes(run);
    // A node that has left the inventory has no variables of its own.
    let replaced = run.hosts.iter().position(|host| leaving.iter().any(|it| it.0 == host.name()));
    let start_time = workload_timeout(run, replaced.unwrap_or(0)) * u32::from(awaits_pods);
    let new_waiter = || Waiter::new("the cluster", TIMEOUT.max(start_time), POLL_INTERVAL);
    let mut waiter = new_waiter();
    // A restart registers a deleted Node again. Pods that were unreachable before are left to `up`.
    let (may_evict, mut evicted) = (!had_stale_pods && !keeps_changes(run), BTreeSet::new());
    loop {
        run.reobserve_cluster().await;
        let applications =
            if needs_api { start.applications(run).await } else { Ok(Applications::default()) };
        let stale = applications.iter().filter(|_| may_evict);
        let stale: Vec<_> = stale.flat_map(|it| stale_addresses::targets(run, it)).collect();
        stale_addresses::evict(run, &stale).await?;
        if evicted.is_empty() && !stale.is_empty() {
            waiter = new_waiter();
        }
        evicted.extend(stale_addresses::workloads(&stale));
        let mut after = nodes(&views(run), applications.as_ref().map_or(&[], |it| &it.nodes));
        mark_unready(&mut after, &start.absent(run));
        let (expectation, targets, before, after) = (&expectation, &start.targets, &before, &after);
        let outcome = Outcome { goal, expectation, targets, leaving, disrupted, before, after };
        let mut shortfalls = outcome.shortfalls();
        shortfalls.extend(
            (!stale.is_empty()).then(|| "pods with a former address are being replaced".to_owned()),
        );
        let replaced = applications
            .iter()
            .flat_map(|it| &it.workloads)
            .filter(|it| evicted.contains(&it.name));
        shortfalls
            .extend(replaced.filter(|it| has_lost_pods(it, workloads)).map(ToString::to_string));
        let is_early = waiter.elapsed() < OTHER_PODS_TIME;
        if restores_pods && is_early {
            shortfalls.extend(applications.as_ref().ok().and_then(dns::describe));
        }
        if !start_time.is_zero() || ((goal == Goal::Started || restores_pods) && is_early) {
            let now = applications.iter().flat_map(|it| &it.workloads);
            shortfalls.extend(now.filter(|it| is_starting(it, workloads)).map(ToString::to_string));
        }
        let started = applications.as_ref().ok().filter(|_| starts_all).cloned();
        shortfalls
            .extend(applications.err().map(|error| format!("the API does not respond ({error})")));
        shortfalls.extend(accepting_servers(run, expectation).await);
        if shortfalls.is_empty() {
            if let Some(applications) = started {
                ports::await_open(run, &applications).await?;
            }
            return Ok(Some(outcome.describe()));
        }
        let reason = run.context.masker.mask(&shortfalls.join("; "));
        if !waiter.retry(&*run.context, &reason).await? {
            return Err(Failure::new(
                ExitCode::HostFailed,
                format!("all steps are done, but {reason}"),
            )
            .hint("run `k3sup-rs doctor` for the cause"));
        }
    }
}

/// Sets the last line of the command to the result of [`observe`], and the state of the applications.
pub(in crate::envelope) async fn conclude(
    run: &mut Run<'_>,
    envelope: &Envelope,
    start: &Start,
    parts: [Option<String>; 2],
) {
    let counts = match start.applications(run).await {
        Ok(applications) => describe_applications(&applications),
        Err(error) => run
            .cluster
            .has_kubernetes()
            .then(|| format!("the applications were not checked ({error})")),
    };
    let line = conclusion(run, parts.into_iter().chain([counts]));
    envelope.state.lock().conclusion = Some(line);
}

/// Returns whether the first pod of `workload` is starting, and was not stuck in the same way `before`.
fn is_starting(workload: &WorkloadState, before: &[WorkloadState]) -> bool {
    workload.kind() != "Service"
        && workload.desired > 0
        && workload.ready_on.is_empty()
        && matches!(workload.problem, Some((WorkloadCause::Starting, _)))
        && !before.iter().any(|it| it.name == workload.name && it.problem == workload.problem)
}

/// Returns whether `workload` has no ready pod, although it had one `before`.
fn has_lost_pods(workload: &WorkloadState, before: &[WorkloadState]) -> bool {
    workload.ready_on.is_empty()
        && before.iter().any(|it| it.name == workload.name && !it.ready_on.is_empty())
}

/// Describes the servers that are not known to reject the old token.
async fn accepting_servers(run: &mut Run<'_>, expectation: &Expectation) -> Vec<String> {
    let Expectation::Rejection { path, ca_file, authorization } = expectation else {
        return Vec::new();
    };
    let mut shortfalls = Vec::new();
    for host in run.hosts.iter_mut().filter(|host| !host.is_out) {
        let Some(location) = run.cluster.locations.get(host.name()) else { continue };
        let request = HttpRequest {
            url: format!("https://{}{path}", location.supervisor),
            method: "GET".to_owned(),
            headers: vec![("Authorization".to_owned(), authorization.expose().to_owned())],
            follow: "none".to_owned(),
            ca_path: Some(format!("{}/{ca_file}", location.layout.data_dir)),
            timeout_ms: REQUEST_TIMEOUT_MS,
            ..HttpRequest::default()
        };
        let (name, user) = (host.name().to_owned(), host.writing_user());
        let reason = match host
            .read_uncached(&run.context, user.as_deref(), Read::Http(request.into()))
            .await
        {
            Ok(Ok(ReadResult::Http(response))) if matches!(response.status, 401 | 403) => continue,
            Ok(Ok(ReadResult::Http(response))) => response.reason,
            Ok(Ok(_)) => api::unexpected_reply().message,
            Ok(Err(error)) => error.message,
            Err(error) => error.to_string(),
        };
        shortfalls.push(format!("{name} does not reject the old token ({reason})"));
    }
    shortfalls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_was_stuck_before_the_command_is_not_awaited() {
        let with = |cause, reason: &str| {
            let mut workload = WorkloadState::default();
            (workload.name, workload.desired) = ("Deployment shop/web".to_owned(), 1);
            workload.problem = Some((cause, reason.to_owned()));
            workload
        };
        let starting = with(WorkloadCause::Starting, "a pod is starting");
        assert!(is_starting(&starting, &[with(WorkloadCause::Cluster, "its node is not Ready")]));
        assert!(!is_starting(&starting, std::slice::from_ref(&starting)));
        assert!(!is_starting(&with(WorkloadCause::Application, "CrashLoopBackOff"), &[]));
    }
}
