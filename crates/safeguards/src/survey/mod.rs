//! Measures hosts for the checks in [`k3sup_rs_cluster::checks`]: decides what to read from each host
//! and collects the results, without evaluating them.
//!
//! There are three stages: each host's basic state (one round trip), then listeners on the hosts
//! that must be reachable, and then probes and disk speed. Results are never cached.

mod balancer;
pub(crate) mod boot_disks;
pub(crate) mod components;
pub(crate) mod drop_ins;
pub(crate) mod inspection;
mod network;
pub(crate) mod reader;
mod reads;
mod system;
pub(crate) mod used_mounts;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::StreamExt as _;
use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_cluster::checks::{ClockOffset, ClusterFacts, HostObservation, counters};
use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::pki::token::Token;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::{MeasureRequest, MeasureResult, Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::initial_reads::mark_host_lost;

use self::network::survey_network;
use super::Run;
use crate::cluster::ClusterState;
use crate::distribution::Provisioning;
use crate::node::settings_of;
use crate::observe::ClusterRun as _;
use k3sup_rs_runner::context::RunContext;

/// The measurements to take on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SurveyDepth {
    /// Ports, free space, clock and load, in one round trip.
    pub(super) basics: bool,
    /// Connectivity to and from the host, which requires listeners.
    pub(super) network: bool,
    /// Disk speed.
    pub(super) disk: bool,
    /// The node's log, certificates and metrics.
    pub(super) node: bool,
}

/// One host's results, and the time span in which they were read.
#[derive(Debug, Default)]
pub(super) struct SurveyResults {
    pub(super) host_state: HostState,
    before_ms: u64,
    after_ms: u64,
}

impl SurveyResults {
    /// Returns the result of a measurement.
    fn measured(&self, request: &MeasureRequest) -> Option<&MeasureResult> {
        match self.host_state.peek(&Read::Measure(request.clone())) {
            Some(ReadResult::Measured(measured)) => Some(measured),
            _ => None,
        }
    }
}

/// Returns the control node's time in milliseconds since the Unix epoch.
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Performs each host's `reads`, on all hosts concurrently. A host that is lost is removed from
/// the run.
pub(crate) async fn survey_all(run: &mut Run<'_>, reads: Vec<Vec<Read>>) -> Vec<SurveyResults> {
    let context = &run.context;
    let tasks = run.hosts.iter_mut().zip(reads).enumerate().map(async |(index, (host, reads))| {
        let mut results = SurveyResults { before_ms: now_ms(), ..SurveyResults::default() };
        if host.is_out || reads.is_empty() {
            return (index, results);
        }
        let user = host.observing_user();
        match host.read_all_uncached(context, user.as_deref(), reads.clone()).await {
            Ok(responses) => {
                results.after_ms = now_ms();
                for (read, response) in reads.into_iter().zip(responses) {
                    results.host_state.insert(read, response);
                }
            }
            Err(error) => mark_host_lost(context, host, "Looking", &error),
        }
        (index, results)
    });
    let concurrency = context.concurrency(1).min(4096);
    let mut results: Vec<_> =
        futures::stream::iter(tasks).buffer_unordered(concurrency).collect().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, results)| results).collect()
}

/// Surveys each host according to its entry in `depths`, and returns all collected facts.
pub(super) async fn survey(run: &mut Run<'_>, depths: &[SurveyDepth]) -> ClusterFacts {
    let precise = depths.iter().any(|depth| depth.node || depth.disk);
    let clocks = if precise {
        // Read the clock in a separate request, so that slow reads do not distort the
        // measurement.
        let vitals =
            |depth: &SurveyDepth| if depth.basics { vec![reads::vitals()] } else { Vec::new() };
        Some(survey_all(run, depths.iter().map(vitals).collect()).await)
    } else {
        None
    };
    let all_reads = run.hosts.iter().zip(depths);
    let all_reads = all_reads
        .map(|(host, depth)| reads::survey_reads(location_of(&run.cluster, host), host, *depth));
    let basics = survey_all(run, all_reads.collect()).await;
    let mut observed: Vec<HostObservation> = Vec::new();
    for (index, host) in run.hosts.iter().enumerate() {
        let Some(results) = basics.get(index) else { continue };
        let clock = clocks.as_ref().and_then(|clocks| clocks.get(index)).unwrap_or(results);
        observed.push(host_observation(run, host, results, clock));
    }
    let network = survey_network(run, depths, &observed).await;
    for (host, (probes, disk_speed)) in observed.iter_mut().zip(network) {
        host.probes = probes;
        host.disk_speed = disk_speed;
    }
    // Include the hosts that were lost during the survey.
    for ((host, observed), results) in run.hosts.iter_mut().zip(&mut observed).zip(&basics) {
        report_unknown(&run.context, host, results.host_state.take_passed_over());
        observed.lost.clone_from(&host.lost_reason);
        observed.lost_hint.clone_from(&host.lost_hint);
        observed.refuses_login = host.refuses_login;
    }
    ClusterFacts {
        distribution: run.fleet.distribution,

        hosts: observed,
        ca_hash: Token::parse(run.fleet.token.expose()).ok().and_then(|token| token.ca_hash),
        safety: Vec::new(),
        differences: differences(run),
        now_unix_s: now_ms() / 1000,
    }
}

/// Reports the failed reads of `host` that a decision has done without.
pub(crate) fn report_unknown(
    context: &RunContext<'_>,
    host: &mut HostRun,
    errors: impl IntoIterator<Item = String>,
) {
    for error in errors {
        host.warn_once(context, &format!("a part of its state is unknown: {error}"));
    }
}

/// Does so for the working nodes. What else is wrong with another node matters less than that.
pub(crate) fn report_unknown_state(run: &mut Run<'_>) {
    for host in &mut run.hosts {
        let errors = host.host_state.take_passed_over();
        if run.cluster.view(host).is_some_and(|view| view.ready) {
            report_unknown(&run.context, host, errors);
        }
    }
}

fn location_of<'r>(
    cluster: &'r ClusterState,
    host: &HostRun,
) -> Option<&'r super::address::NodeLocation> {
    cluster.locations.get(host.name())
}

fn host_observation(
    run: &Run<'_>,
    host: &HostRun,
    results: &SurveyResults,
    clock: &SurveyResults,
) -> HostObservation {
    let mut observation = HostObservation {
        name: host.name().to_owned(),
        role: host.fleet.role,
        lost: host.lost_reason.clone(),
        facts: host.facts().cloned(),
        view: run.cluster.view(host).cloned(),
        ..HostObservation::default()
    };
    if let Some(MeasureResult::Vitals(vitals)) = clock.measured(&MeasureRequest::Vitals) {
        observation.vitals = Some(*vitals);
        observation.clock =
            Some(ClockOffset::new(vitals.clock_unix_ms, clock.before_ms, clock.after_ms));
    }
    let Some(location) = location_of(&run.cluster, host) else { return observation };
    observation.node_ip = Some(location.node_ip.clone());
    observation.service_name.clone_from(&location.layout.service);
    observation.data_dir.clone_from(&location.layout.data_dir);
    observation.disk = match host.host_state.peek(&location.disk_read()) {
        Some(ReadResult::Disk(disk)) => disk.clone(),
        _ => None,
    };
    let version = settings_of(host).kubernetes_version();
    observation.k3s_version = version.as_deref().and_then(Version::parse);
    reads::fill_observation(&mut observation, location, host, &results.host_state);
    if let Some(MeasureResult::Certificates(certificates)) =
        results.measured(&reads::certificates(location))
    {
        observation.certificates.clone_from(certificates);
    }
    if let Some(MeasureResult::Metrics(Some(text))) =
        results.measured(&reads::metrics(location, host))
    {
        observation.counters = Some(counters::parse(text));
    }
    observation
}

/// Returns the settings that must be equal on all servers but differ. K3s's settings were
/// already compared when the hosts were first observed.
pub(super) fn differences(run: &mut Run<'_>) -> Vec<String> {
    let mut differences = run.cluster.differences.clone();
    differences.extend(run.provisioner().preflight_differences(&Provisioning(run)));
    differences
}

/// Returns the findings of the bootstrap-or-join decision. The finding that an unreachable host
/// may have data is omitted, because the host is already reported as unreachable.
pub(super) fn safety_findings(run: &mut Run<'_>) -> Vec<Problem<SafetyRule>> {
    let mut findings = match run.cluster.plan_bootstrap(&run.hosts) {
        Err(findings) => findings,
        Ok(()) => run.cluster.plan.as_ref().map_or_default(|plan| plan.warnings.clone()),
    };
    if run.hosts.iter().any(|host| host.is_out) {
        findings.retain(|finding| finding.check != SafetyRule::MayHaveData);
    }
    findings
}
