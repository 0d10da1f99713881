//! Records what works before a node is changed, and verifies the node against that. Hosts are passed
//! as their indices in the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k3sup_rs_cluster::health::{ClusterHealth, HealthScope};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiError, Change, FileContent, PodProbe};
use k3sup_rs_runner::event::Event;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::waiter::Waiter;

use super::planner::{self, Harm, Lapses, Policy, RECOVERY_TIME, Step, Verification};
use super::ports::{self, Ports};
use super::record::{self, Record};
use super::{Transaction, api, keeps_changes, tokens};
use crate::Run;
use crate::health::observe_health;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;
use crate::phases::repair::previous_files::put_private;
use crate::rules::will_enforce;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The age up to which one node's last observation serves as the next one's baseline.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(10);

/// The time that the first test pod gets. Later ones get more, in case the host is only slow.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// The time that the tests of pods and Deployments usually take. They fill the end of the healthy period,
/// by when another server has also taken over the controllers of a restarted one.
const PROBING_TIME: Duration = Duration::from_secs(3);

/// The time in which a readiness probe with Kubernetes' defaults notices that its pod is cut off: three failures, ten
/// seconds apart.
const READINESS_TIME: Duration = Duration::from_secs(40);

/// The time in which the workloads must become readable before a node is changed.
pub(super) const BASELINE_TIMEOUT: Duration = Duration::from_secs(20);

/// The proof that nodes work as before, or that the user accepts their harm. A commit needs it.
#[derive(Debug, Default)]
#[must_use]
pub(super) struct Verified {
    hosts: Vec<usize>,
}

impl Verified {
    pub(super) fn add(&mut self, other: Self) {
        self.hosts.extend(other.hosts);
    }
}

/// The harm because of which a change must not go on.
#[derive(Clone, Debug)]
pub(super) struct Rejection {
    pub(super) message: String,
}

impl From<String> for Rejection {
    fn from(message: String) -> Self {
        Self { message }
    }
}

impl From<ApiError> for Rejection {
    fn from(error: ApiError) -> Self {
        error.message.into()
    }
}

impl Rejection {
    /// Returns the failure that ends a command which cannot undo its restart of `hosts`.
    pub(super) fn stop(self, run: &Run<'_>, hosts: &[usize]) -> Failure {
        let names = run.host_names(hosts).join(", ");
        let message = format!("{} (new since the restart of {names})", self.message);
        Failure::new(ExitCode::HostFailed, message)
            .hint("no further node was restarted; follow the advice of `k3sup-rs doctor`, and run the command again")
            .hint("to continue despite this, add --keep-changes")
    }
}

/// Turns harm into a warning if the user has accepted it.
fn unless_kept(run: &Run<'_>, result: Result<(), Rejection>) -> Result<(), Rejection> {
    match result {
        Err(rejection) if keeps_changes(run) => {
            run.context.warn(format!("the change is kept, although {}", rejection.message));
            Ok(())
        }
        other => other,
    }
}

/// The step whose result is verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// New files, labels or taints.
    Settings,
    /// A restart or a rotation, during which the pods are meant to keep running.
    Restart,
    /// A reboot, a new release, or a disruption of an unknown kind.
    Irreversible,
    Eviction,
    Rollback,
}

impl Subject {
    /// Until Kubernetes 1.35, a restarted kubelet reports its pods as ready for a few seconds before
    /// it probes them again. It needs longer to end those that new settings do not admit.
    fn settling_time(self) -> Duration {
        Duration::from_secs(match self {
            Self::Settings => 8,
            Self::Restart | Self::Irreversible | Self::Rollback => 3,
            Self::Eviction => 0,
        })
    }
}

/// Returns the time that workloads get to become ready, which is zero if they are not awaited.
pub(crate) fn workload_timeout(run: &Run<'_>, index: usize) -> Duration {
    let seconds = run.hosts.get(index).and_then(|host| settings_of(host).drain_ready_timeout());
    seconds.map_or(RECOVERY_TIME, Duration::from_secs)
}

fn policy(run: &Run<'_>, index: usize, subject: Subject) -> Policy {
    Policy {
        workload_timeout: workload_timeout(run, index),
        is_reversible: matches!(subject, Subject::Settings | Subject::Eviction)
            || keeps_changes(run)
            // The cause may be on an earlier node, and the user should not wait to correct it.
            || (subject == Subject::Rollback && !run.policy.transactions.committed.is_empty()),
        has_new_release: run
            .hosts
            .get(index)
            .is_some_and(|host| host.registered_vars.contains_key("k3sup_new_release")),
    }
}

async fn observe(run: &mut Run<'_>) -> ClusterHealth {
    let health = observe_health(run, HealthScope::Full).await;
    run.policy.transactions.latest = Some((Instant::now(), health.clone()));
    health
}

/// Returns the health before a change of `host`.
///
/// # Errors
/// Refuses if the API works but does not list the workloads, because their harm would go unnoticed.
async fn observe_baseline(run: &mut Run<'_>, host: &str) -> Result<ClusterHealth, Failure> {
    let is_known = |health: &ClusterHealth| {
        health.workloads.is_some() || health.ready_api_servers().is_empty()
    };
    if let Some((time, health)) = &run.policy.transactions.latest
        && time.elapsed() < OBSERVATION_AGE_MAX
        && is_known(health)
    {
        return Ok(health.clone());
    }
    let mut waiter = Waiter::new(host, BASELINE_TIMEOUT, POLL_INTERVAL);
    loop {
        let health = observe(run).await;
        if is_known(&health) || keeps_changes(run) {
            return Ok(health);
        }
        let unread = health.assessments.iter().find(|it| it.severity == Severity::Unknown);
        let reason = unread.map_or("the workloads cannot be read", |it| &it.message);
        let reason = run.context.masker.mask(reason);
        if !waiter.retry(&*run.context, &reason).await? {
            let message = format!("it is unknown which applications run on {host}: {reason}");
            let wait = Remedy::manual("wait until `k3sup-rs doctor` checks the workloads");
            return Err(Problem::new(message, wait.then_again())
                .or(Remedy::again_with("--keep-changes").to("change it without that check"))
                .unchanged(format!("{host} was not changed"))
                .into());
        }
    }
}

pub(super) fn probes_pods(run: &Run<'_>, index: usize) -> bool {
    let host = run.hosts.get(index).filter(|host| host.lab_root().is_empty());
    host.is_some_and(|host| run.cluster.has_kubelet(host.name()) && settings_of(host).pod_check())
}

async fn probe(run: &mut Run<'_>, node: &str, timeout: Duration) -> PodProbe {
    let (nodes, timeout_ms) = (vec![node.to_owned()], timeout.as_secs() * 1000);
    match api::perform(run, ApiAction::ProbePods { nodes, timeout_ms }).await {
        Ok(ApiAnswer::PodProbes(mut probes)) if !probes.is_empty() => probes.remove(0).1,
        Ok(_) => PodProbe::Failed(api::unexpected_reply().message),
        Err(error) => PodProbe::Failed(error.message),
    }
}

async fn probe_controllers(run: &mut Run<'_>) -> Result<(), ApiError> {
    let action = ApiAction::ProbeControllers { timeout_ms: PROBE_TIMEOUT.as_secs() * 1000 };
    let server = api::servers(run).first().map(|(index, _)| *index);
    api::perform_on(run, server, action).await.map(drop)
}

/// Returns the workloads whose next pod the API server of the host at `index` admits. The inner error
/// names those in its `earlier` answer whose next pod would no longer start.
async fn probe_replacements(
    run: &mut Run<'_>,
    index: usize,
    earlier: BTreeMap<String, bool>,
) -> Result<Result<BTreeMap<String, bool>, String>, ApiError> {
    match api::perform_on(run, Some(index), ApiAction::ProbeReplacements(earlier)).await? {
        ApiAnswer::Replacements(admitted) => Ok(admitted),
        _ => Err(api::unexpected_reply()),
    }
}

fn ports_of(node: &str, health: &ClusterHealth) -> Ports {
    let address = health.node(node).and_then(|it| it.address.parse().ok());
    ports::of(health.workloads.as_deref().unwrap_or_default(), address.map(|it| (node, it)))
}

/// Observes what works before a node is changed. The baseline of an earlier run stays while the
/// cluster falls short of it.
pub(super) async fn begin(
    run: &mut Run<'_>,
    index: usize,
    changes_files: bool,
) -> Result<(), Failure> {
    let earlier = run.policy.transactions.open.get(&index);
    let host = run.hosts.get(index).map_or_default(|host| host.name().to_owned());
    if earlier.is_some_and(|it| it.has_begun) || !run.cluster.is_ready(&host) {
        return Ok(());
    }
    let earlier = earlier.map(|it| it.record.clone());
    let health = observe_baseline(run, &host).await?;
    let mut record = Record::new(&host, run.cluster.node_name(&host), &health);
    if changes_files && will_enforce(run.prepared_var(&host, "kubernetes_node")) {
        record.expect_policies(&health);
    }
    let is_stored = earlier.is_some();
    match earlier {
        Some(it) if !policy(run, index, Subject::Settings).harms(&it, &health).is_empty() => {
            record = it;
        }
        Some(it) => {
            (record.starts_pods, record.cordons, record.metadata) =
                (it.starts_pods, it.cordons, it.metadata);
            (record.replaces_pods, record.ports, record.token) =
                (it.replaces_pods, it.ports, it.token);
            record.admitted = it.admitted;
        }
        None => {}
    }
    let is_ready = health.node(&record.node).is_some_and(|node| node.problem.is_none());
    if changes_files && is_ready && !record.starts_pods && probes_pods(run, index) {
        record.starts_pods = probe(run, &record.node, PROBE_TIMEOUT).await == PodProbe::Started;
        record.ports.extend(ports::open(run, index, ports_of(&record.node, &health)).await);
        if run.hosts.get(index).is_some_and(HostRun::is_server) {
            record.replaces_pods |= probe_controllers(run).await.is_ok();
            if record.admitted.is_empty() {
                let admitted = probe_replacements(run, index, BTreeMap::new()).await;
                match admitted {
                    Ok(admitted) => record.admitted = admitted.unwrap_or_default(),
                    Err(error) => run.context.warn(format!(
                        "it will be unknown whether the API still admits new pods: {error}"
                    )),
                }
            }
        }
    }
    // Other commands may replace the signing key on purpose.
    if !changes_files {
        record.token = None;
    } else if record.token.is_none() && api::servers(run).iter().any(|it| it.0 == index) {
        record.token = tokens::issue(run, index).await;
    }
    run.policy
        .transactions
        .open
        .insert(index, Transaction { record, is_stored, has_begun: true, is_due: false });
    Ok(())
}

/// Writes the baseline to the host before its first change. `cordons` says that a drain follows.
pub(super) async fn store_baseline(
    run: &mut Run<'_>,
    index: usize,
    cordons: bool,
) -> Result<(), Failure> {
    let open = run.policy.transactions.open.get_mut(&index).filter(|_| !run.context.options.check);
    let Some(transaction) = open else { return Ok(()) };
    let is_current = transaction.is_stored && (transaction.record.cordons || !cordons);
    transaction.record.cordons |= cordons;
    if is_current { Ok(()) } else { store(run, index).await }
}

/// Writes the record to the host, or deletes it there if the transaction has ended. A failure is a
/// warning, because the command may be the repair of a full disk.
pub(super) async fn store(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    let Some(host) = run.hosts.get_mut(index) else { return Ok(()) };
    let Some(location) = run.cluster.locations.get(host.name()) else { return Ok(()) };
    let (path, user) = (record::path(&location.layout), host.writing_user());
    let change = match run.policy.transactions.open.get_mut(&index) {
        Some(transaction) => {
            transaction.is_stored = true;
            put_private(path, FileContent::Bytes(transaction.record.encode().into()))
        }
        None => Change::Remove { path },
    };
    let error = match host.apply_idempotent(&run.context, user.as_deref(), vec![change]).await {
        Ok(results) => results.into_iter().find_map(Result::err).map(|error| error.message),
        Err(error) => Some(error.to_string()),
    };
    if let Some(error) = error {
        host.warn_once(&run.context, &format!("cannot update the record of the change: {error}"));
    }
    Ok(())
}

/// Waits until everything that the records of `hosts` list works again.
pub(super) async fn verify(
    run: &mut Run<'_>,
    hosts: &[usize],
    subject: Subject,
) -> Result<Result<Verified, Rejection>, Failure> {
    if hosts.iter().any(|index| run.policy.transactions.open.contains_key(index)) {
        let name = "Wait until the node is as healthy as before".to_owned();
        run.context.emit(&Event::Task { name, handler: false });
    }
    let result = compare(run, hosts, subject).await?;
    Ok(unless_kept(run, result).map(|()| Verified { hosts: hosts.to_vec() }))
}

/// What one node must show again, and on which terms.
struct Case {
    /// The index of its host.
    index: usize,
    record: Record,
    policy: Policy,
}

impl Case {
    fn has_probes(&self) -> bool {
        self.record.starts_pods || self.record.replaces_pods || !self.record.admitted.is_empty()
    }

    /// Runs the tests that have yet to pass, and returns the harm that they show.
    async fn probe(&mut self, run: &mut Run<'_>, elapsed: Duration) -> Vec<Harm> {
        let (Self { index, record, policy }, mut harms) = (self, Vec::new());
        if record.starts_pods {
            let result = probe(run, &record.node, PROBE_TIMEOUT + elapsed / 4).await;
            record.starts_pods = result != PodProbe::Started;
            harms.extend(policy.probe_harm(&record.node, &result));
        }
        if record.replaces_pods {
            let fault = probe_controllers(run).await.err();
            record.replaces_pods = fault.is_some();
            harms.extend(fault.map(|it| policy.controller_harm(&it.message)));
        }
        if !record.admitted.is_empty() {
            match probe_replacements(run, *index, record.admitted.clone()).await {
                Ok(Ok(_)) => record.admitted.clear(),
                // An API server that is still starting has denied nothing.
                Err(error) => harms.push(policy.controller_harm(&error.message)),
                Ok(Err(fault)) if run.policy.transactions.edits_objects => {
                    run.context.warn(format!("unless the objects of this run correct it, {fault}"));
                    record.admitted.clear();
                }
                Ok(Err(fault)) => harms.push(policy.replacement_harm(&fault)),
            }
        }
        harms
    }
}

/// Undoes the cordons that the transactions of `cases` may have set.
async fn uncordon(run: &mut Run<'_>, cases: &[Case]) -> Result<(), Rejection> {
    for Case { record, index, .. } in cases.iter().filter(|it| it.record.cordons) {
        let node = record.node.clone();
        if run.policy.transactions.open.get(index).is_some_and(|it| !it.has_begun) {
            run.context.warn(format!(
                "an earlier run has left {node} in maintenance, which this run finishes"
            ));
            run.changed = true;
        }
        let action = ApiAction::FinishMaintenance { node, uncordon: false, timeout_ms: Some(0) };
        if let Err(reason) = api::perform(run, action).await {
            return Err(format!("{} is still cordoned ({reason})", record.node).into());
        }
    }
    Ok(())
}

/// Judges the API server of the host at `index` by the token that it has issued before.
async fn token_harm(
    run: &mut Run<'_>,
    index: usize,
    record: &Record,
    policy: Policy,
) -> Option<Harm> {
    let reason = tokens::rejection(run, index, record.token.as_ref()?).await?;
    Some(policy.token_harm(&record.node, &reason))
}

fn describe(run: &Run<'_>, harms: &[Harm]) -> String {
    let messages: BTreeSet<&str> = harms.iter().map(|it| it.message.as_str()).collect();
    run.context.masker.mask(&Vec::from_iter(messages).join("; "))
}

/// Waits for the workloads on which the `after` hook of a node may rely, if it has one. These were recorded
/// after the `before` hook. While they lack pods, harm ends the wait as early as it would end the verification.
pub(super) async fn await_workloads(
    run: &mut Run<'_>,
    index: usize,
) -> Result<Result<(), Rejection>, Failure> {
    let policy = policy(run, index, Subject::Settings);
    let has_hook =
        run.hosts.get(index).is_some_and(|host| settings_of(host).hook_after().is_some());
    let is_awaited = !keeps_changes(run) && !policy.workload_timeout.is_zero() && has_hook;
    let open = run.policy.transactions.open.get(&index).filter(|_| is_awaited);
    let Some(record) = open.map(|it| it.record.clone()) else { return Ok(Ok(())) };
    if record.cordons {
        let node = record.node.clone();
        // The return to service repeats this, and reports a failure.
        let action = ApiAction::FinishMaintenance { node, uncordon: false, timeout_ms: None };
        drop(api::perform(run, action).await);
    }
    let settling_time = Subject::Restart.settling_time() * u32::from(!record.workloads.is_empty());
    let mut verification = Verification::new(settling_time, policy.workload_timeout);
    let mut waiter = Waiter::new(&record.host, Duration::MAX, POLL_INTERVAL);
    loop {
        let mut harms = Vec::new();
        if let Some(message) = api::unrecovered(run, &record.node).await {
            let health = observe(run).await;
            harms = policy.harms(&record, &health);
            harms.extend(planner::ended_pods(&record, &health));
            harms.extend(token_harm(run, index, &record, policy).await);
            if harms.is_empty() {
                harms.push(Harm { message, patience: policy.workload_timeout });
            }
        }
        let message = describe(run, &harms);
        match verification.next(&harms, waiter.elapsed()) {
            Step::Accept => return Ok(Ok(())),
            Step::Reject => return Ok(Err(message.into())),
            Step::Wait => {}
        }
        let reason = if harms.is_empty() { "its pods may still end" } else { &message };
        let limit = verification.remaining(waiter.elapsed()).unwrap_or(POLL_INTERVAL);
        api::await_pod_change(run, &mut waiter, reason, limit.min(POLL_INTERVAL)).await?;
    }
}

/// Observes the cluster until `hosts` have had an unbroken healthy period, or their harm is final.
async fn compare(
    run: &mut Run<'_>,
    hosts: &[usize],
    subject: Subject,
) -> Result<Result<(), Rejection>, Failure> {
    let case = |index: &usize| {
        let mut record = run.policy.transactions.open.get(index)?.record.clone();
        if subject == Subject::Eviction || !probes_pods(run, *index) {
            (record.starts_pods, record.replaces_pods, record.ports) = Default::default();
            record.admitted.clear();
        }
        Some(Case { index: *index, record, policy: policy(run, *index, subject) })
    };
    let mut cases: Vec<Case> = hosts.iter().filter_map(case).collect();
    let Some(timeout) = cases.iter().map(|it| it.policy.workload_timeout).max() else {
        return Ok(Ok(()));
    };
    if subject != Subject::Eviction
        && let Err(rejection) = uncordon(run, &cases).await
    {
        return Ok(Err(rejection));
    }
    let serves =
        cases.iter().any(|it| !it.record.workloads.is_empty() || !it.record.ports.is_empty());
    let isolates = subject == Subject::Settings && cases.iter().any(|it| it.record.isolates);
    let settling_time =
        if isolates { READINESS_TIME } else { subject.settling_time() } * u32::from(serves);
    let mut verification = Verification::new(settling_time, timeout.max(RECOVERY_TIME));
    let names = run.host_names(hosts).join(", ");
    // Only the verification ends this wait, because a timeout could end it in a healthy moment.
    let mut waiter = Waiter::new(&names, Duration::MAX, POLL_INTERVAL);
    let mut lapses = Lapses::default();
    loop {
        let mut harms = Vec::new();
        for Case { record, policy, index } in cases.iter().filter(|_| subject == Subject::Settings)
        {
            harms.extend(token_harm(run, *index, record, *policy).await);
        }
        // While requests of pods fail or a rollback is near, the slow probes must not delay it.
        if harms.is_empty()
            && !verification.is_urgent()
            && verification.remaining(waiter.elapsed()).is_none_or(|it| it <= PROBING_TIME)
        {
            for case in &mut cases {
                harms.extend(case.probe(run, waiter.elapsed()).await);
            }
            // Without the lock, every probe fails.
            if !harms.is_empty()
                && let Err(failure) = run.lock.confirm(&run.context, &mut run.hosts).await
                && failure.code == ExitCode::Locked
            {
                return Err(failure);
            }
        }
        let (now, health) = (waiter.elapsed(), observe(run).await);
        harms.extend(cases.iter().flat_map(|it| it.policy.harms(&it.record, &health)));
        let watched =
            cases.iter().filter(|it| subject == Subject::Settings && !it.policy.has_new_release);
        let lapsed: BTreeSet<String> =
            watched.flat_map(|it| planner::lapsed_hosts(&it.record, &health)).collect();
        // A failed read does not show that a node has returned.
        if health.nodes.is_some() {
            harms.extend(lapses.harms(&lapsed, now));
        }
        // The applications get no more connections than the decision needs.
        if harms.is_empty() && now >= settling_time {
            for Case { record, policy, index } in &cases {
                let expected = ports_of(&record.node, &health);
                let closed = ports::closed(run, *index, &record.ports, expected).await;
                harms.extend(closed.into_values().map(|it| policy.port_harm(it)));
            }
        }
        // With --keep-changes the pods are awaited.
        if matches!(subject, Subject::Settings | Subject::Restart)
            && !keeps_changes(run)
            && !timeout.is_zero()
        {
            harms.extend(cases.iter().flat_map(|it| planner::ended_pods(&it.record, &health)));
        }
        let message = describe(run, &harms);
        let reason = if harms.is_empty() { "its pods may still end" } else { &message };
        let has_probes = cases.iter().any(Case::has_probes);
        let step = verification.next(&harms, now);
        if step == Step::Wait || (step == Step::Accept && has_probes) {
            let reserve = PROBING_TIME * u32::from(has_probes);
            let remaining = verification.remaining(waiter.elapsed());
            let limit = remaining.map_or(POLL_INTERVAL, |it| it.saturating_sub(reserve));
            api::await_pod_change(run, &mut waiter, reason, limit.min(POLL_INTERVAL)).await?;
            continue;
        }
        if subject == Subject::Settings {
            run.policy
                .transactions
                .moved
                .extend(cases.iter().flat_map(|it| planner::moved(&it.record, &health)));
        }
        return Ok(if harms.is_empty() { Ok(()) } else { Err(message.into()) });
    }
}

/// Moves the pods that new settings would end on this node, as they have on an earlier one.
pub(super) async fn move_endangered_pods(
    run: &mut Run<'_>,
    index: usize,
) -> Result<Result<(), Rejection>, Failure> {
    let record = run.policy.transactions.open.get(&index).map(|it| &it.record);
    let endangered = record.map(|it| planner::endangered(it, &run.policy.transactions.moved));
    move_pods(run, index, &endangered.unwrap_or_default()).await
}

/// Moves the pods of `workloads` to other nodes, one of each at a time, and stops at the first that
/// is not replaced.
pub(super) async fn move_pods(
    run: &mut Run<'_>,
    index: usize,
    workloads: &BTreeSet<String>,
) -> Result<Result<(), Rejection>, Failure> {
    let result = evict(run, index, workloads).await?;
    Ok(unless_kept(run, result))
}

async fn evict(
    run: &mut Run<'_>,
    index: usize,
    workloads: &BTreeSet<String>,
) -> Result<Result<(), Rejection>, Failure> {
    let open = run.policy.transactions.open.get_mut(&index).filter(|_| !workloads.is_empty());
    let Some(Transaction { record, .. }) = open else { return Ok(Ok(())) };
    record.cordons = true;
    let node = record.node.clone();
    store(run, index).await?;
    let (mut waiter, mut fewest) = (Waiter::new(&node, RECOVERY_TIME, POLL_INTERVAL), usize::MAX);
    loop {
        let all = match api::workloads(run).await {
            Ok(all) => all,
            Err(error) if waiter.retry(&*run.context, &error.message).await? => continue,
            Err(reason) => return Ok(Err(reason.into())),
        };
        let remaining =
            all.iter().filter(|it| workloads.contains(&it.name) && it.ready_on.contains(&node));
        let remaining: Vec<_> = remaining.collect();
        let next = planner::next_evictions(&remaining);
        let names = Vec::from_iter(next.clone()).join(", ");
        let reason =
            format!("the pods of {names} do not leave {node}; see their disruption budgets");
        match remaining.iter().map(|it| planner::ready_count(it, &node)).sum() {
            0 => return Ok(Ok(())),
            count if count < fewest => {
                (waiter, fewest) = (Waiter::new(&node, RECOVERY_TIME, POLL_INTERVAL), count);
            }
            _ if waiter.retry(&*run.context, &reason).await? => {}
            _ => return Ok(Err(reason.into())),
        }
        run.changed = true;
        let result =
            match api::perform(run, ApiAction::EvictPods { node: node.clone(), workloads: next })
                .await
            {
                Ok(_) => compare(run, &[index], Subject::Eviction).await?,
                Err(reason) => Err(reason.into()),
            };
        if let Err(Rejection { message }) = result {
            return Ok(Err(format!("pods must leave {node}, but cannot: {message}").into()));
        }
    }
}

/// Ends the transactions of the verified nodes.
pub(super) async fn commit(run: &mut Run<'_>, verified: Verified) -> Result<(), Failure> {
    for index in &verified.hosts {
        if run.policy.transactions.open.remove(index).is_some_and(|it| it.is_stored) {
            store(run, *index).await?;
        }
    }
    Ok(())
}

/// Ends the transactions of `hosts` once their rollback has restored the baseline. If it has not,
/// the records stay, so that the next run does not take the damage as given. Returns whether it has.
pub(super) async fn finish_rollback(run: &mut Run<'_>, hosts: &[usize]) -> Result<bool, Failure> {
    let Err(Rejection { message: harm }) = compare(run, hosts, Subject::Rollback).await? else {
        return commit(run, Verified { hosts: hosts.to_vec() }).await.map(|()| true);
    };
    run.policy.transactions.open.retain(|index, _| !hosts.contains(index));
    run.context.warn(format!("the rollback has not repaired this: {harm}. Run `k3sup-rs doctor`"));
    Ok(false)
}
