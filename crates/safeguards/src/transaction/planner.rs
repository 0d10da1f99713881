//! Decides what counts as harm, how long to wait, and which pods must move first. Performs no I/O,
//! and knows no setting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k3sup_rs_cluster::health::ClusterHealth;
use k3sup_rs_cluster::rolling::gates;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::PodProbe;
use k3sup_rs_protocol::health::{Aspect, WorkloadCause, WorkloadState};

use super::record::{Record, component_warnings};

/// The time that a fault without a known cause gets to end.
pub(super) const RECOVERY_TIME: Duration = Duration::from_secs(300);

/// The time for which Kubernetes must keep refusing a pod before that counts as final.
pub(super) const REFUSAL_TIME: Duration = Duration::from_secs(30);

/// The same for a failing probe of the network or the runtime, which a slow host may also cause.
const FAULT_TIME: Duration = Duration::from_secs(60);

/// The time that other nodes get to reach a restarted API server again. Kubernetes takes their pods out
/// of all Services 40 or 50 seconds after its controllers have started, so the rollback must come sooner.
const SILENCE_TIME: Duration = Duration::from_secs(20);

/// The time for which a node that was not Ready must stay Ready. It covers two heartbeats.
const STEADY_TIME: Duration = Duration::from_secs(25);

/// Something that worked before a change, and does not work now.
#[derive(Debug)]
pub(super) struct Harm {
    pub(super) message: String,
    /// The time for which it may last.
    pub(super) patience: Duration,
}

/// The terms on which one node is judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// The time that workloads get; zero if they are not judged.
    pub(super) workload_timeout: Duration,
    /// Whether the change can be undone. Otherwise nothing is gained by giving up early.
    pub(super) is_reversible: bool,
    /// Whether the node gets another release of K3s, which replaces add-ons and pulls their images.
    pub(super) has_new_release: bool,
}

impl Policy {
    fn harm(self, message: String, timeout: Duration, early_end: Option<Duration>) -> Harm {
        let early_end = early_end.filter(|_| self.is_reversible);
        Harm { message, patience: early_end.map_or(timeout, |it| it.min(timeout)) }
    }

    /// Compares the cluster with `record`.
    pub(super) fn harms(self, record: &Record, now: &ClusterHealth) -> Vec<Harm> {
        let mut harms = Vec::new();
        let faults = gates::regressions(&record.health(), now, &[&record.host]);
        let is_back = faults.iter().all(|it| it.check > Aspect::Kubelet || is_cut_off(record, it));
        for fault in faults {
            let early_end = match fault.check {
                _ if is_cut_off(record, fault) => Some(SILENCE_TIME),
                _ if self.has_new_release => None,
                Aspect::Node if is_about_to_lose_pods(now, &record.node) => Some(SILENCE_TIME),
                // The node has been ready since its start, and now its pods are in no Service.
                Aspect::Node => Some(FAULT_TIME),
                _ => is_back.then_some(FAULT_TIME),
            };
            harms.push(self.harm(fault.line(), RECOVERY_TIME, early_end));
        }
        // Another release may word an old warning differently.
        let warnings = component_warnings(now, &record.host);
        if self.is_reversible && warnings.len() > record.warnings.len() {
            let new = warnings.into_iter().filter(|it| !record.warnings.contains(it));
            harms.extend(new.map(|it| self.harm(it, REFUSAL_TIME, None)));
        }
        if record.workloads.is_empty() || self.workload_timeout.is_zero() {
            return harms;
        }
        if now.workloads.is_none() {
            harms.push(self.harm(
                "the workloads cannot be read".to_owned(),
                self.workload_timeout,
                None,
            ));
        }
        for (before, after) in displaced(record, now) {
            if lacks_pods(before, after) {
                // A new release comes with a drain, whose pods may wait for a scheduler.
                let is_refused =
                    is_back && !self.has_new_release && after.cause() == WorkloadCause::Cluster;
                let early_end = (is_refused || record.isolates).then_some(REFUSAL_TIME);
                harms.push(self.harm(after.to_string(), self.workload_timeout, early_end));
            }
        }
        harms
    }

    /// Judges a port of a Service that was open before. The rules of kube-proxy outlast its restart, so
    /// this is an outage already.
    pub(super) fn port_harm(self, message: String) -> Harm {
        self.harm(message, RECOVERY_TIME, Some(SILENCE_TIME))
    }

    /// Judges an API server that rejects an earlier token. A second look rules out a passing error.
    pub(super) fn token_harm(self, node: &str, reason: &str) -> Harm {
        let message =
            format!("{node} rejects the ServiceAccount tokens of running pods ({reason})");
        self.harm(message, RECOVERY_TIME, Some(Duration::from_secs(2)))
    }

    /// Judges test objects on which the controllers do not act. They first have to elect a leader.
    pub(super) fn controller_harm(self, reason: &str) -> Harm {
        let message = format!("lost pods would not be replaced: {reason}");
        self.harm(message, RECOVERY_TIME, Some(2 * FAULT_TIME))
    }

    /// Judges an API server that would not let workloads replace their pods.
    pub(super) fn replacement_harm(self, reason: &str) -> Harm {
        let message = format!("lost pods would not be replaced: {reason}");
        self.harm(message, RECOVERY_TIME, Some(REFUSAL_TIME))
    }

    /// Judges the test pod of a node on which one started before.
    pub(super) fn probe_harm(self, node: &str, probe: &PodProbe) -> Option<Harm> {
        let (reason, early_end) = match probe {
            PodProbe::Started => return None,
            // The reason begins with that of the kubelet's event, if there is one.
            PodProbe::Failed(reason) => {
                (reason, reason.starts_with("Failed").then_some(FAULT_TIME))
            }
            PodProbe::Inconclusive(reason) => (reason, Some(FAULT_TIME)),
        };
        Some(self.harm(format!("{node} starts no new pod ({reason})"), RECOVERY_TIME, early_end))
    }
}

/// Returns whether `fault` is the loss of another node than that of `record`.
fn is_cut_off(record: &Record, fault: &Problem<Aspect>) -> bool {
    fault.check == Aspect::Node && fault.host() != Some(&record.host)
}

/// Returns whether a faulty `node` is still Ready, so that its kubelet is silent or evicts pods.
fn is_about_to_lose_pods(now: &ClusterHealth, node: &str) -> bool {
    now.node(node).is_some_and(|node| {
        node.problem.is_none() && node.pressures.iter().all(|it| it.ends_with("Pressure"))
    })
}

pub(super) fn ready_count(workload: &WorkloadState, node: &str) -> usize {
    workload.ready_on.iter().filter(|it| *it == node).count()
}

/// Returns whether a workload has fewer ready pods than it had and still wants, other than through
/// crashes that it had before.
pub(super) fn lacks_pods(before: &WorkloadState, after: &WorkloadState) -> bool {
    // A daemon's number follows from the nodes, so nobody has scaled it to zero.
    let wanted = after.desired.max(usize::from(after.kind() == "DaemonSet"));
    let keeps_crashing = before.has_crashed && after.cause() == WorkloadCause::Application;
    after.ready_on.len() < before.ready_on.len().min(wanted) && !keeps_crashing
}

/// Returns the workloads that have lost a ready pod on the node, before and after. Those that
/// somebody has deleted or edited meanwhile are left out.
pub(super) fn displaced<'a>(
    record: &'a Record,
    now: &'a ClusterHealth,
) -> impl Iterator<Item = (&'a WorkloadState, &'a WorkloadState)> {
    record.workloads.iter().filter_map(|before| {
        let after = now.workloads.iter().flatten().find(|it| it.uid == before.uid)?;
        // Scaling also raises the generation, and an autoscaler must not hide harm.
        let is_scaled = after.desired != before.desired && after.kind() != "DaemonSet";
        let is_edited = after.generation != before.generation && !is_scaled;
        let has_lost = ready_count(after, &record.node) < ready_count(before, &record.node)
            || (record.isolates && after.ready_on.len() < before.ready_on.len());
        (has_lost && !is_edited).then_some((before, after))
    })
}

/// Returns the harm of a restart or of settings that have ended running pods and started them
/// again, as they would on every other node. Such a pod has a new sandbox and thus a new address, unlike
/// one whose program has crashed.
pub(super) fn restarted_pods(record: &Record, now: &ClusterHealth) -> Option<Harm> {
    let is_restarted = |before: &&WorkloadState| {
        let after = now.workloads.iter().flatten().filter(|it| it.uid == before.uid);
        let mut pods =
            after.flat_map(|it| &it.addresses).filter(|(_, (node, _))| *node == record.node);
        !before.has_crashed
            && pods.any(|(uid, place)| before.addresses.get(uid).is_some_and(|old| old != place))
    };
    let names: Vec<_> = record.workloads.iter().filter(is_restarted).map(|it| &*it.name).collect();
    let message = format!("{} has restarted the pods of {}", record.node, names.join(", "));
    (!names.is_empty() && !record.may_have_stale_pods())
        .then_some(Harm { message, patience: Duration::ZERO })
}

/// Returns the harm of a kubelet that has rejected or evicted pods which ran on its node. They never
/// return, and it would treat their replacements alike, so waiting only prolongs the outage.
fn rejected_pods(record: &Record, now: &ClusterHealth) -> Vec<Harm> {
    let harm = |before: &WorkloadState| {
        let after = now.workloads.iter().flatten().find(|it| it.uid == before.uid)?;
        let has_run =
            |uid: &str| before.addresses.get(uid).is_some_and(|(node, _)| *node == record.node);
        let (_, reason) = after.rejected.iter().find(|(uid, _)| has_run(uid))?;
        let message = format!("{} has ended a pod of {} ({reason})", record.node, before.name);
        Some(Harm { message, patience: Duration::ZERO })
    };
    record.workloads.iter().filter_map(harm).collect()
}

/// Returns the harm of a restart that has ended running pods. A drained node may restart its daemons.
pub(super) fn ended_pods(record: &Record, now: &ClusterHealth) -> Vec<Harm> {
    let mut harms = rejected_pods(record, now);
    harms.extend(restarted_pods(record, now).filter(|_| !record.cordons && !record.is_relabelled));
    harms
}

/// Returns whether `fault` quotes the problem of a Node. Otherwise its kubelet is only late.
pub(super) fn is_lapse(now: &ClusterHealth, fault: &Problem<Aspect>) -> bool {
    let mut problems = now.nodes.iter().flatten().filter_map(|it| it.problem.as_deref());
    problems.any(|problem| fault.message.ends_with(&format!(": {problem}")))
}

/// Returns the other hosts that have become not Ready since the restart of an API server.
pub(super) fn lapsed_hosts(record: &Record, now: &ClusterHealth) -> BTreeSet<String> {
    let faults = gates::regressions(&record.health(), now, &[&record.host]);
    let lapses = faults.into_iter().filter(|it| is_lapse(now, it) && is_cut_off(record, it));
    lapses.filter_map(|it| it.host().map(str::to_owned)).collect()
}

/// Notices the nodes that keep becoming not Ready, although no lapse lasts long. Times are measured from
/// the start of the verification.
#[derive(Debug, Default)]
pub(super) struct Lapses {
    /// For each host that was not Ready, the time at which it has returned.
    returned_at: BTreeMap<String, Option<Duration>>,
}

impl Lapses {
    /// Judges an observation in which the `lapsed` hosts are not Ready.
    pub(super) fn harms(&mut self, lapsed: &BTreeSet<String>, now: Duration) -> Vec<Harm> {
        for host in lapsed {
            self.returned_at.entry(host.clone()).or_default();
        }
        let mut harms = Vec::new();
        for (host, returned_at) in &mut self.returned_at {
            if lapsed.contains(host) {
                let message = format!("{host} keeps becoming not Ready");
                harms.extend(
                    returned_at.is_some().then_some(Harm { message, patience: Duration::ZERO }),
                );
            } else if now < *returned_at.get_or_insert(now) + STEADY_TIME {
                let message = format!("{host} was not Ready a moment ago");
                harms.push(Harm { message, patience: RECOVERY_TIME });
            }
        }
        harms
    }
}

/// Returns the workloads that a change has driven from the node to others.
pub(super) fn moved(record: &Record, now: &ClusterHealth) -> Vec<String> {
    let elsewhere = |it: &WorkloadState| it.ready_on.len() - ready_count(it, &record.node);
    let moved = displaced(record, now).filter(|(before, after)| {
        elsewhere(after) > elsewhere(before) && after.generation == before.generation
    });
    moved.map(|(before, _)| before.name.clone()).collect()
}

/// Returns the workloads that must leave the node before it gets a change which has driven those in
/// `moved` from other nodes. Otherwise their pods would gather on the last node, and end together.
pub(super) fn endangered(record: &Record, moved: &BTreeSet<String>) -> BTreeSet<String> {
    let is_endangered = |it: &&WorkloadState| {
        ready_count(it, &record.node) == it.ready_on.len()
            && (moved.contains(&it.name) || (!moved.is_empty() && it.ready_on.len() > 1))
    };
    record.workloads.iter().filter(is_endangered).map(|it| it.name.clone()).collect()
}

/// Returns those of the `remaining` workloads of which to evict one pod next.
/// Replicated ones go first, because they show without an outage whether pods can move.
pub(super) fn next_evictions(remaining: &[&WorkloadState]) -> BTreeSet<String> {
    let is_replicated = |it: &WorkloadState| it.ready_on.len() > 1;
    let has_replicated = remaining.iter().any(|it| is_replicated(it));
    remaining
        .iter()
        .filter(|it| is_replicated(it) == has_replicated)
        .map(|it| it.name.clone())
        .collect()
}

/// The decision after one observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Accept,
    Reject,
}

/// The course of one verification. Times are measured from its start.
#[derive(Debug)]
pub(super) struct Verification {
    /// The length of the unbroken healthy period that a node needs, since pods are evicted late.
    settling_time: Duration,
    /// The time after which any harm is final, even if it comes and goes.
    deadline: Duration,
    healthy_since: Option<Duration>,
    /// For each patience, the time since which there has been such harm without a break.
    harmed_since: BTreeMap<Duration, Duration>,
}

impl Verification {
    pub(super) fn new(settling_time: Duration, deadline: Duration) -> Self {
        Self { settling_time, deadline, healthy_since: None, harmed_since: BTreeMap::new() }
    }

    /// Returns the rest of the healthy period, or `None` if the last observation has found harm.
    pub(super) fn remaining(&self, now: Duration) -> Option<Duration> {
        let end = self.healthy_since.unwrap_or(now) + self.settling_time;
        self.harmed_since.is_empty().then(|| end.saturating_sub(now))
    }

    /// Returns whether the last observation has found harm that becomes an outage within seconds.
    pub(super) fn is_urgent(&self) -> bool {
        self.harmed_since.keys().any(|patience| *patience <= SILENCE_TIME)
    }

    pub(super) fn next(&mut self, harms: &[Harm], now: Duration) -> Step {
        let since = |it: &Harm| (it.patience, *self.harmed_since.get(&it.patience).unwrap_or(&now));
        self.harmed_since = harms.iter().map(since).collect();
        if harms.is_empty() {
            let is_settled = now >= *self.healthy_since.get_or_insert(now) + self.settling_time;
            return if is_settled { Step::Accept } else { Step::Wait };
        }
        self.healthy_since = None;
        let mut periods = self.harmed_since.iter();
        let is_final = periods.any(|(patience, since)| now.saturating_sub(*since) >= *patience);
        if is_final || now >= self.deadline { Step::Reject } else { Step::Wait }
    }
}
