//! Measures hosts for the checks in [`k3sup_rs_cluster::checks`]: decides what to read from each host
//! and collects the results, without evaluating them.
//!
//! There are three stages: each host's basic state (one round trip), then listeners on the hosts
//! that must be reachable, and then probes and disk speed. Results are never cached.

mod ask;
mod network;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::StreamExt as _;
use k3sup_rs_ansible::modules::World;
use k3sup_rs_cluster::checks::{ClockSeen, HostSeen, Scene, counters};
use k3sup_rs_cluster::protocol::{Measure, Measured, Observed, Read};
use k3sup_rs_cluster::safety::Rule;
use k3sup_rs_core::pki::token::Token;

use super::Run;
use super::gather::lost;
use super::host::HostRun;

/// The measurements to take on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Depth {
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
pub(super) struct Looked {
    pub(super) world: World,
    before_ms: u64,
    after_ms: u64,
}

impl Looked {
    /// Returns the result of a measurement.
    fn measured(&self, what: &Measure) -> Option<&Measured> {
        match self.world.peek(&Read::Measure(what.clone())) {
            Some(Observed::Measured(measured)) => Some(measured),
            _ => None,
        }
    }
}

/// Returns the control node's time in milliseconds since the Unix epoch.
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl Run<'_> {
    /// Performs each host's `reads`, on all hosts concurrently. A host that is lost is removed from
    /// the run.
    async fn look_all(&mut self, reads: Vec<Vec<Read>>) -> Vec<Looked> {
        let context = &self.context;
        let work =
            self.hosts.iter_mut().zip(reads).enumerate().map(async |(number, (host, reads))| {
                let mut looked = Looked { before_ms: now_ms(), ..Looked::default() };
                if host.out || reads.is_empty() {
                    return (number, looked);
                }
                let user = host.looks_as();
                match host.looks(context, user.as_deref(), reads.clone()).await {
                    Ok(answers) => {
                        looked.after_ms = now_ms();
                        for (read, answer) in reads.into_iter().zip(answers) {
                            looked.world.insert(read, answer);
                        }
                    }
                    Err(error) => lost(context, host, "Looking", &error),
                }
                (number, looked)
            });
        let at_once = context.at_once(1).min(4096);
        let mut looked: Vec<_> =
            futures::stream::iter(work).buffer_unordered(at_once).collect().await;
        looked.sort_by_key(|(number, _)| *number);
        looked.into_iter().map(|(_, looked)| looked).collect()
    }

    /// Surveys each host according to its entry in `depths`, and returns all collected facts.
    pub(super) async fn survey(&mut self, depths: &[Depth]) -> Scene {
        let precise = depths.iter().any(|depth| depth.node || depth.disk);
        let clocks = if precise {
            // Read the clock in a separate request, so that slow reads do not distort the
            // measurement.
            let vitals =
                |depth: &Depth| if depth.basics { vec![ask::vitals()] } else { Vec::new() };
            Some(self.look_all(depths.iter().map(vitals).collect()).await)
        } else {
            None
        };
        let questions = self.hosts.iter().zip(depths);
        let questions =
            questions.map(|(host, depth)| ask::questions(self.place_of(host), host, *depth));
        let basics = self.look_all(questions.collect()).await;
        let mut seen: Vec<HostSeen> = Vec::new();
        for (number, host) in self.hosts.iter().enumerate() {
            let Some(looked) = basics.get(number) else { continue };
            let clock = clocks.as_ref().and_then(|clocks| clocks.get(number)).unwrap_or(looked);
            seen.push(self.host_seen(host, looked, clock));
        }
        let network = self.network(depths).await;
        for (host, (probes, disk_speed)) in seen.iter_mut().zip(network) {
            host.probes = probes;
            host.disk_speed = disk_speed;
        }
        // Include the hosts that were lost during the survey.
        for (host, seen) in self.hosts.iter().zip(&mut seen) {
            seen.lost.clone_from(&host.lost_why);
            seen.lost_hint.clone_from(&host.lost_hint);
        }
        Scene {
            distribution: self.fleet.distribution,
            inventory: String::new(),
            hosts: seen,
            ca_hash: Token::parse(self.fleet.token.expose()).ok().and_then(|token| token.ca_hash),
            safety: Vec::new(),
            differences: self.differences(),
            now_unix_s: now_ms() / 1000,
        }
    }

    fn place_of(&self, host: &HostRun) -> Option<&super::address::Place> {
        self.cluster.places.get(host.name())
    }

    fn host_seen(&self, host: &HostRun, looked: &Looked, clock: &Looked) -> HostSeen {
        let mut seen = HostSeen {
            name: host.name().to_owned(),
            role: host.fleet.role,
            lost: host.lost_why.clone(),
            facts: host.facts().cloned(),
            view: self.cluster.view(host).cloned(),
            ..HostSeen::default()
        };
        if let Some(Measured::Vitals(vitals)) = clock.measured(&Measure::Vitals) {
            seen.vitals = Some(*vitals);
            seen.clock =
                Some(ClockSeen::new(vitals.clock_unix_ms, clock.before_ms, clock.after_ms));
        }
        let Some(place) = self.place_of(host) else { return seen };
        seen.node_ip = Some(place.node_ip.clone());
        seen.service_name.clone_from(&place.layout.service);
        seen.data_dir.clone_from(&place.layout.data_dir);
        seen.disk = match host.world.peek(&place.disk_read()) {
            Some(Observed::Disk(disk)) => disk.clone(),
            _ => None,
        };
        ask::fill(&mut seen, place, host, &looked.world);
        if let Some(Measured::Certificates(found)) = looked.measured(&ask::certificates(place)) {
            seen.certificates.clone_from(found);
        }
        if let Some(Measured::Metrics(Some(text))) = looked.measured(&ask::metrics(place, host)) {
            seen.counters = Some(counters::parse(text));
        }
        seen
    }

    /// Returns the settings that must be equal on all servers but differ. K3s's settings were
    /// already compared when the hosts were first observed.
    pub(super) fn differences(&self) -> Vec<String> {
        let mut differences = self.cluster.differences.clone();
        differences.extend(self.provisioner().preflight_differences(self));
        differences
    }

    /// Returns the findings of the bootstrap-or-join decision. The finding that an unreachable host
    /// may have data is omitted, because the host is already reported as unreachable.
    pub(super) fn safety(&mut self) -> Vec<k3sup_rs_cluster::safety::SafetyFinding> {
        let mut findings = match self.cluster.decide(&self.hosts) {
            Err(findings) => findings,
            Ok(()) => {
                self.cluster.plan.as_ref().map(|plan| plan.warnings.clone()).unwrap_or_default()
            }
        };
        if self.hosts.iter().any(|host| host.out) {
            findings.retain(|finding| finding.rule != Rule::MayHaveData);
        }
        findings
    }
}
