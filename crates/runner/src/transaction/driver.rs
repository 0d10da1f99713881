//! Carries out the steps of transactions. Hosts are passed as their indices in the run.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use k3sup_rs_cluster::health::{ClusterHealth, HealthScope};
use k3sup_rs_cluster::protocol::{ApiAction, ApiAnswer, Change, FileContent, PodProbe};
use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::settings::eval_host_var;

use super::planner::{self, Policy, RECOVERY_TIME, Step, Verification};
use super::ports::{self, Ports};
use super::record::{self, Record};
use super::{Transaction, api, keeps_changes, tokens};
use crate::Run;
use crate::health::observe_health;
use crate::hosts::host::HostRun;
use crate::phases::repair::previous_files::put_private;
use crate::waiter::Waiter;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The age up to which one node's last observation serves as the next one's baseline.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(10);

/// The time that the first test pod gets. Later ones get more, in case the host is only slow.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// `Ok`, or the description of the harm.
pub(super) type Verdict = Result<(), String>;

/// The step whose result is verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// New files, labels or taints.
    Settings,
    /// A restart, a reboot, a rotation or a new release.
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
            Self::Irreversible | Self::Rollback => 3,
            Self::Eviction => 0,
        })
    }
}

fn setting(run: &Run<'_>, index: usize, expression: &str) -> Option<u64> {
    eval_host_var(&run.context.engine, &run.hosts.get(index)?.fleet.vars, expression)?.parse().ok()
}

fn policy(run: &Run<'_>, index: usize, subject: Subject) -> Policy {
    let seconds = setting(run, index, "drain_ready_timeout");
    Policy {
        workload_timeout: seconds.map_or(RECOVERY_TIME, Duration::from_secs),
        is_reversible: matches!(subject, Subject::Settings | Subject::Eviction)
            || keeps_changes(run)
            // The cause may be on an earlier node, and the user should not wait to correct it.
            || (subject == Subject::Rollback && !run.transactions.committed.is_empty()),
    }
}

async fn observe(run: &mut Run<'_>) -> ClusterHealth {
    let health = observe_health(run, HealthScope::Full).await;
    run.transactions.latest = Some((Instant::now(), health.clone()));
    health
}

pub(super) fn probes_pods(run: &Run<'_>, index: usize) -> bool {
    let host = run.hosts.get(index).filter(|host| host.lab_root().is_empty());
    host.is_some_and(|host| run.cluster.has_kubelet(host.name()))
        && setting(run, index, "1 if k3sup_setting('pod_check') | bool else 0") != Some(0)
}

async fn probe(run: &mut Run<'_>, node: &str, timeout: Duration) -> PodProbe {
    let (nodes, timeout_ms) = (vec![node.to_owned()], timeout.as_secs() * 1000);
    match api::perform(run, ApiAction::ProbePods { nodes, timeout_ms }).await {
        Ok(ApiAnswer::PodProbes(mut probes)) if !probes.is_empty() => probes.remove(0).1,
        other => PodProbe::Failed(other.err().unwrap_or_default()),
    }
}

async fn replaces_pods(run: &mut Run<'_>) -> bool {
    let action = ApiAction::ProbeDeployment { timeout_ms: PROBE_TIMEOUT.as_secs() * 1000 };
    matches!(api::perform(run, action).await, Ok(ApiAnswer::Flag(true)))
}

fn ports_of(node: &str, health: &ClusterHealth) -> Ports {
    let address = health.node(node).and_then(|it| it.address.parse().ok());
    ports::of(health.workloads.as_deref().unwrap_or_default(), address.map(|it| (node, it)))
}

/// Observes what works before a node is changed. The baseline of an earlier run stays while the
/// cluster falls short of it.
pub(super) async fn begin(run: &mut Run<'_>, index: usize, changes_files: bool) {
    let earlier = run.transactions.open.get(&index);
    let host = run.hosts.get(index).map(|host| host.name().to_owned()).unwrap_or_default();
    if earlier.is_some_and(|it| it.has_begun) || !run.cluster.is_ready(&host) {
        return;
    }
    let earlier = earlier.map(|it| it.record.clone());
    let health = match &run.transactions.latest {
        Some((time, health)) if time.elapsed() < OBSERVATION_AGE_MAX => health.clone(),
        _ => observe(run).await,
    };
    let mut record = Record::new(&host, run.cluster.node_name(&host), &health);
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
        }
        None => {}
    }
    let is_ready = health.node(&record.node).is_some_and(|node| node.problem.is_none());
    if changes_files && is_ready && !record.starts_pods && probes_pods(run, index) {
        record.starts_pods = probe(run, &record.node, PROBE_TIMEOUT).await == PodProbe::Started;
        record.ports.extend(ports::open(run, index, ports_of(&record.node, &health)).await);
        if run.hosts.get(index).is_some_and(HostRun::is_server) {
            record.replaces_pods |= replaces_pods(run).await;
        }
    }
    // Other commands may replace the signing key on purpose.
    if !changes_files {
        record.token = None;
    } else if record.token.is_none() {
        record.token = tokens::issue(run, index).await;
    }
    run.transactions
        .open
        .insert(index, Transaction { record, is_stored, has_begun: true, is_due: false });
}

/// Writes the record to the host, or deletes it there if the transaction has ended. A failure is a
/// warning, because the command may be the repair of a full disk.
pub(super) async fn store(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    let Some(host) = run.hosts.get_mut(index) else { return Ok(()) };
    let Some(location) = run.cluster.locations.get(host.name()) else { return Ok(()) };
    let (path, user) = (record::path(&location.layout), host.writing_user());
    let change = match run.transactions.open.get_mut(&index) {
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
) -> Result<Verdict, Failure> {
    let case = |index: &usize| {
        let mut record = run.transactions.open.get(index)?.record.clone();
        if subject == Subject::Eviction || !probes_pods(run, *index) {
            (record.starts_pods, record.replaces_pods, record.ports) = Default::default();
        }
        Some((record, policy(run, *index, subject), *index))
    };
    let mut cases: Vec<(Record, Policy, usize)> = hosts.iter().filter_map(case).collect();
    let Some(timeout) = cases.iter().map(|it| it.1.workload_timeout).max() else {
        return Ok(Ok(()));
    };
    if subject != Subject::Eviction {
        for (record, ..) in cases.iter().filter(|it| it.0.cordons) {
            let node = record.node.clone();
            let action =
                ApiAction::FinishMaintenance { node, uncordon: false, timeout_ms: Some(0) };
            if let Err(reason) = api::perform(run, action).await {
                return Ok(Err(format!("{} is still cordoned ({reason})", record.node)));
            }
        }
    }
    let serves = cases.iter().any(|it| !it.0.workloads.is_empty() || !it.0.ports.is_empty());
    let settling_time = subject.settling_time() * u32::from(serves);
    let mut verification = Verification::new(settling_time, timeout.max(RECOVERY_TIME));
    let names = run.host_names(hosts).join(", ");
    // Only the verification ends this wait, because a timeout could end it in a healthy moment.
    let mut waiter = Waiter::new(&names, Duration::MAX, POLL_INTERVAL);
    loop {
        let mut harms = Vec::new();
        for (record, policy, index) in cases.iter().filter(|_| subject == Subject::Settings) {
            if let Some(token) = &record.token
                && let Some(reason) = tokens::rejection(run, *index, token).await
            {
                harms.push(policy.token_harm(&record.node, &reason));
            }
        }
        // While requests of pods fail, the slow probes must not delay the rollback.
        let has_time = harms.is_empty();
        for (record, policy, _) in cases.iter_mut().filter(|it| has_time && it.0.starts_pods) {
            let result = probe(run, &record.node, PROBE_TIMEOUT + waiter.elapsed() / 4).await;
            record.starts_pods = result != PodProbe::Started;
            harms.extend(policy.probe_harm(&record.node, &result));
        }
        for (record, policy, _) in cases.iter_mut().filter(|it| has_time && it.0.replaces_pods) {
            record.replaces_pods = !replaces_pods(run).await;
            harms.extend(record.replaces_pods.then(|| policy.deployment_harm()));
        }
        let (health, now) = (observe(run).await, waiter.elapsed());
        harms.extend(cases.iter().flat_map(|(record, policy, _)| policy.harms(record, &health)));
        // The applications get no more connections than the verdict needs.
        if harms.is_empty() && now >= settling_time {
            for (record, policy, index) in &cases {
                let expected = ports_of(&record.node, &health);
                let closed = ports::closed(run, *index, &record.ports, expected).await;
                harms.extend(closed.into_iter().map(|it| policy.port_harm(it)));
            }
        }
        // A drained node may restart its daemons, and with --keep-changes the pods are awaited.
        if subject == Subject::Settings && !keeps_changes(run) && !timeout.is_zero() {
            let undrained = cases.iter().filter(|it| !it.0.cordons);
            harms.extend(undrained.filter_map(|it| planner::restarted_pods(&it.0, &health)));
        }
        let messages: BTreeSet<&str> = harms.iter().map(|it| it.message.as_str()).collect();
        let message = run.context.masker.mask(&Vec::from_iter(messages).join("; "));
        let reason = if harms.is_empty() { "its pods may still end" } else { &message };
        if verification.next(&harms, now) == Step::Wait {
            waiter.retry(&*run.context, reason).await?;
            continue;
        }
        if subject == Subject::Settings {
            run.transactions
                .moved
                .extend(cases.iter().flat_map(|it| planner::moved(&it.0, &health)));
        }
        return Ok(if harms.is_empty() { Ok(()) } else { Err(message) });
    }
}

/// Moves the pods of `workloads` to other nodes, one of each at a time, and stops at the first that
/// is not replaced.
pub(super) async fn move_pods(
    run: &mut Run<'_>,
    index: usize,
    workloads: &BTreeSet<String>,
) -> Result<Verdict, Failure> {
    let open = run.transactions.open.get_mut(&index).filter(|_| !workloads.is_empty());
    let Some(Transaction { record, .. }) = open else { return Ok(Ok(())) };
    record.cordons = true;
    let node = record.node.clone();
    store(run, index).await?;
    let (mut waiter, mut fewest) = (Waiter::new(&node, RECOVERY_TIME, POLL_INTERVAL), usize::MAX);
    loop {
        let all = match api::workloads(run).await {
            Ok(all) => all,
            Err(reason) if waiter.retry(&*run.context, &reason).await? => continue,
            Err(reason) => return Ok(Err(reason)),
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
            _ => return Ok(Err(reason)),
        }
        run.changed = true;
        let verdict =
            match api::perform(run, ApiAction::EvictPods { node: node.clone(), workloads: next })
                .await
            {
                Ok(_) => verify(run, &[index], Subject::Eviction).await?,
                Err(reason) => Err(reason),
            };
        if let Err(harm) = verdict {
            return Ok(Err(format!("pods must leave {node}, but cannot: {harm}")));
        }
    }
}

/// Ends the transactions of `hosts`.
pub(super) async fn commit(run: &mut Run<'_>, hosts: &[usize]) -> Result<(), Failure> {
    for index in hosts {
        if run.transactions.open.remove(index).is_some_and(|it| it.is_stored) {
            store(run, *index).await?;
        }
    }
    Ok(())
}

/// Ends the transactions of `hosts` once their rollback has restored the baseline. If it has not,
/// the records stay, so that the next run does not take the damage as given.
pub(super) async fn finish_rollback(run: &mut Run<'_>, hosts: &[usize]) -> Result<(), Failure> {
    let Err(harm) = verify(run, hosts, Subject::Rollback).await? else {
        return commit(run, hosts).await;
    };
    run.transactions.open.retain(|index, _| !hosts.contains(index));
    run.context.warn(format!("the rollback has not repaired this: {harm}. Run `k3sup-rs doctor`"));
    Ok(())
}
