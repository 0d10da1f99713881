//! Surveys hosts and runs the checks, both before a run changes anything and for the `preflight`
//! and `doctor` commands.
//!
//! A run surveys only hosts whose node is not ready or moves, so a run that changes nothing makes
//! no extra requests. The slow checks (every host-to-host port, and disk speed) run only on hosts
//! that are new or have a new address.

use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_cluster::checks;
use k3sup_rs_cluster::checks::ClusterFacts;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{Check, Problem, Severity, Subject};
use k3sup_rs_inventory::Inventory;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::snapshots::ServerSnapshotStatus;
use k3sup_rs_protocol::{ProbeOutcome, ReadResult};
use k3sup_rs_runner::Job;
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::Var;

use super::address::NodeLocation;
use super::survey::SurveyDepth;
use super::{Phase, Run};
use crate::cluster::ClusterState;
use crate::envelope::changed_settings;
use crate::health::kubernetes_health;
use crate::observe::ClusterRun as _;
use crate::phases::has_phase;
use crate::phases::virtual_ip::virtual_ip_findings;
use crate::policy::new_run;
use crate::rules::{self, Intent, RestartKind};
use crate::survey::inspection::inspect_hosts;
use crate::survey::{differences, safety_findings, survey};
use crate::token::token_findings;
use crate::transaction::drains;

/// The purpose of a survey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurveyPurpose {
    /// To check whether a cluster can be brought up.
    Preflight,
    /// To diagnose an existing cluster.
    Doctor,
}

/// Surveys all hosts of a job in full, without changing anything, and returns the findings about
/// them and the cluster. Servers outside `--limit` are only queried for the cluster's state.
///
/// # Errors
/// Returns an error if the inventory or the token is invalid. Unreachable hosts are reported as
/// findings.
pub async fn examine(
    job: Job<'_>,
    inventory: &Inventory,
    purpose: SurveyPurpose,
    sink: &mut dyn EventSink,
) -> Result<(ClusterFacts, Vec<Problem>), Failure> {
    let mut run = new_run(job, sink)?;
    let empty_playbook = Playbook { file: String::new(), plays: Vec::new() };
    run.gather(&empty_playbook).await?;
    let (conflicts, notices): (Vec<_>, Vec<_>) = crate::envelope::findings(&run, purpose)
        .into_iter()
        .partition(|finding| finding.severity == Severity::Bad);
    let safety = safety_findings(&mut run);
    let virtual_ip = virtual_ip_findings(&mut run, purpose == SurveyPurpose::Doctor).await;
    let token_findings = token_findings(&mut run, purpose).await;
    let external = run.cluster.has_external_datastore;
    let depth = |host: &HostRun| {
        if host.observe_only {
            return SurveyDepth::default();
        }
        SurveyDepth {
            basics: true,
            network: true,
            disk: host.fleet.role == Some(Role::Server) && !external,
            node: purpose == SurveyPurpose::Doctor,
        }
    };
    let depths: Vec<SurveyDepth> = run.hosts.iter().map(depth).collect();
    let inspections = inspect_hosts(&mut run, &depths).await;
    let mut cluster_facts = survey(&mut run, &depths).await;
    cluster_facts.safety = safety;

    let mut findings = match purpose {
        SurveyPurpose::Preflight => {
            ignore_managed_firewalls(&mut cluster_facts, &inspections);
            [checks::preflight(&cluster_facts, &inspections), token_findings, virtual_ip, notices]
                .concat()
        }
        SurveyPurpose::Doctor => {
            let health = kubernetes_health(&mut run, &cluster_facts).await;
            let addresses = checks::address_findings(&run.cluster.addresses);
            let causes = [addresses, token_findings, virtual_ip, notices].concat();
            checks::diagnose(&cluster_facts, &inspections, causes, &health)
        }
    };
    if purpose == SurveyPurpose::Doctor && run.hosts.iter().any(|host| run.cluster.serves_api(host))
    {
        findings.extend(drains::predict(&mut run).await);
    }
    // The other advice is often to run `up`.
    findings.splice(..0, predict_refusals(&mut run, inventory, purpose).await);
    crate::survey::report_unknown_state(&mut run);
    let is_within_limit = |name: &str| run.limit.contains(name);
    findings.retain(|finding| finding.host().is_none_or(is_within_limit));
    // The other checks take the inventory at its word, so their advice could do harm.
    if !conflicts.is_empty() {
        findings.retain(|it| it.severity < Severity::Warning || it.check == Check::Reach);
        findings.splice(..0, conflicts);
    }
    // Messages quote logs and configuration files.
    for finding in &mut findings {
        finding.message = run.context.masker.mask(&finding.message);
    }
    Ok((cluster_facts, findings))
}

/// Returns what `up` would refuse. For `doctor`, it restarts every node that works.
async fn predict_refusals(
    run: &mut Run<'_>,
    inventory: &Inventory,
    purpose: SurveyPurpose,
) -> Vec<Problem> {
    let is_doctor = purpose == SurveyPurpose::Doctor;
    let restarts = |host: &HostRun| is_doctor && run.cluster.is_ready(host.name());
    let intent = Intent {
        settings: changed_settings(run, inventory),
        tolerates_unknowns: false,
        ..Intent::restarting(run, RestartKind::NewSettings, restarts)
    };
    // The cluster works as it is, whatever a change of it would meet.
    let severity = if is_doctor { Severity::Warning } else { Severity::Bad };
    // `up` stops at the first of these stages that refuses.
    for lists in [&[rules::STATE][..], &[rules::HOSTS], &[rules::INVENTORY, rules::RESTARTS]] {
        let refusals = rules::predict(run, &intent, lists, severity).await;
        if !refusals.is_empty() {
            return refusals;
        }
    }
    Vec::new()
}

/// Drops the failed probes of hosts whose firewall `up` is going to open.
fn ignore_managed_firewalls(cluster: &mut ClusterFacts, inspections: &checks::Inspections) {
    for host in &mut cluster.hosts {
        host.probes.retain(|probe| {
            let firewall = inspections.get(&probe.to).and_then(|it| it.firewall.as_ref());
            matches!(probe.reached, ProbeOutcome::Yes { .. } | ProbeOutcome::Stranger)
                || firewall.is_none_or(|firewall| !firewall.is_managed)
        });
    }
}

/// Checks the hosts that get another release of Kubernetes, unless [`preflight`] does.
pub(super) async fn check_release_requirements(run: &mut Run<'_>) -> Result<(), Failure> {
    let has_preflight = has_phase(run, Phase::Preflight);
    let depth = |host: &HostRun| {
        let is_skipped =
            host.observe_only || (has_preflight && will_start_node(&run.cluster, host));
        let is_new = matches!(
            run.prepared_var(host.name(), "kubernetes_source"),
            Some(Var::Plain(source)) if source.get("version") != source.get("current")
        );
        SurveyDepth { basics: is_new && !is_skipped, ..SurveyDepth::default() }
    };
    let depths: Vec<SurveyDepth> = run.hosts.iter().map(depth).collect();
    if run.context.options.skip_preflight || depths.iter().all(|depth| !depth.basics) {
        return Ok(());
    }
    let inspections = inspect_hosts(run, &depths).await;
    let check = |host: &HostRun| {
        let kubelet = inspections.get(host.name())?.kubelet.as_ref()?;
        let host = checks::HostObservation {
            name: host.name().to_owned(),
            facts: host.facts().cloned(),
            view: run.cluster.view(host).cloned(),
            ..checks::HostObservation::default()
        };
        Some(checks::requirements::check(&ClusterFacts::default(), &host, kubelet))
    };
    let mut findings: Vec<Problem> = run.hosts.iter().filter_map(check).flatten().collect();
    // `upgrade` has no `--force`.
    for finding in &mut findings {
        finding.waiver.take_if(|_| !has_preflight);
    }
    enforce_findings(&run.context, findings)
}

/// Checks the hosts on which a node will be started.
///
/// # Errors
/// Returns all problems found, each with its host.
pub(super) async fn preflight(run: &mut Run<'_>) -> Result<(), Failure> {
    let depths: Vec<SurveyDepth> = run.hosts.iter().map(|host| survey_depth(run, host)).collect();
    let differences = differences(run);
    if depths.iter().all(|depth| !depth.basics && !depth.network) && differences.is_empty() {
        return Ok(());
    }
    let inspections = inspect_hosts(run, &depths).await;
    let cluster_facts = survey(run, &depths).await;
    let surveyed: Vec<&str> = run
        .hosts
        .iter()
        .zip(&depths)
        .filter(|(_, depth)| depth.basics)
        .map(|(host, _)| host.name())
        .collect();
    // All lab hosts (simulated hosts, which have a `lab_root`) share one machine. Its capacity
    // is reported by `preflight`, not by every run.
    let is_lab = cluster_facts.hosts.iter().any(checks::HostObservation::is_lab);
    let capacity_checks = [Check::Processors, Check::Memory, Check::Disk];
    let has_move = run.hosts.iter().any(|host| moves_by_choice(run, host));
    let is_relevant = |finding: &Problem| match finding.host() {
        // The other hosts find out that they cannot reach a new address.
        _ if has_move && finding.check == Check::Network => true,
        _ if is_lab
            && finding.severity < Severity::Bad
            && capacity_checks.contains(&finding.check) =>
        {
            false
        }
        // Problems on other hosts are no reason not to bring up these.
        Some(host) => surveyed.contains(&host) && finding.check != Check::Reach,
        None => finding.check == Check::Settings,
    };
    let findings: Vec<Problem> =
        checks::preflight(&cluster_facts, &inspections).into_iter().filter(is_relevant).collect();
    enforce_findings(&run.context, findings)
}

/// Warns about snapshots that were not taken or are missing from their destination.
pub(super) fn warn_about_snapshots(run: &Run<'_>) {
    let snapshots = run.best_view().into_iter().flat_map(|view| &view.snapshots);
    for warning in snapshots.flat_map(ServerSnapshotStatus::warnings) {
        run.context.emit(&Event::Warning { message: run.context.masker.mask(&warning) });
    }
}

/// Warns about tolerable findings and fails on the rest.
fn enforce_findings(context: &RunContext<'_>, findings: Vec<Problem>) -> Result<(), Failure> {
    let force = context.options.force;
    let is_warning =
        |finding: &&Problem| finding.severity >= Severity::Warning && !finding.stops(force);
    for line in merged_lines(findings.iter().filter(is_warning)) {
        context.warn(line);
    }
    checks::refuse_start(findings, force)
}

/// Returns one line for each message, with all the hosts to which it applies.
fn merged_lines<'a>(findings: impl Iterator<Item = &'a Problem>) -> Vec<String> {
    let mut merged: Vec<Problem> = Vec::new();
    for finding in findings {
        let earlier = merged.iter_mut().find(|earlier| earlier.message == finding.message);
        match (earlier.map(|earlier| &mut earlier.subject), finding.host()) {
            (Some(Subject::Host(hosts)), Some(host)) => hosts.extend([", ", host]),
            _ => merged.push(finding.clone()),
        }
    }
    merged.iter().map(Problem::line).collect()
}

/// Returns how thoroughly `host` is surveyed.
fn survey_depth(run: &Run<'_>, host: &HostRun) -> SurveyDepth {
    // The firewall is opened just before the node starts, so the network cannot be tested yet.
    let can_test_network = || {
        !run.context.options.check
            && !super::firewall_rules::manages_firewall(&run.context.engine, &host.fleet.vars)
    };
    let moves = moves_by_choice(run, host);
    if !will_start_node(&run.cluster, host) {
        return SurveyDepth { network: moves && can_test_network(), ..SurveyDepth::default() };
    }
    let location = run.cluster.locations.get(host.name());
    let is_fresh =
        location.is_some_and(|location| !has_data(location, host)) && !run.context.options.check;
    let is_lab = host.facts().is_some_and(|facts| facts.lab_root.is_some());
    let has_store = host.fleet.role == Some(Role::Server) && !run.cluster.has_external_datastore;
    // Lab hosts share one disk, which the user cannot change.
    SurveyDepth {
        basics: true,
        network: (is_fresh || moves) && can_test_network(),
        disk: is_fresh && has_store && !is_lab,
        node: false,
    }
}

/// Returns whether the node gives up an address that still works. It must not do so for one that the
/// others cannot reach. A K3s server then counts as not ready, because it is asked at the new one.
fn moves_by_choice(run: &Run<'_>, host: &HostRun) -> bool {
    !host.observe_only && run.cluster.addresses.change_of(host.name()).is_some_and(|it| !it.is_lost)
}

/// Returns whether a node will be started on `host`, as far as is known.
fn will_start_node(cluster: &ClusterState, host: &HostRun) -> bool {
    let has_node = matches!(host.fleet.role, Some(Role::Server | Role::Agent));
    has_node && !host.is_out && !host.observe_only && !cluster.is_ready(host.name())
}

/// Returns whether `host` has node data at `location`.
fn has_data(location: &NodeLocation, host: &HostRun) -> bool {
    matches!(host.host_state.peek(&location.disk_read()), Some(ReadResult::Disk(Some(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_with_the_same_warning_share_a_line() {
        let warning = |message: &str| Problem::warning(Check::Disk, "", message);
        let findings = [
            warning("slow").on("a"),
            warning("full").on("a"),
            warning("slow").on("b"),
            warning("even"),
        ];
        assert_eq!(merged_lines(findings.iter()), ["a, b: slow", "a: full", "even"]);
    }
}
