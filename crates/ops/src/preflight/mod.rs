//! Checks hosts before anything is changed on them, and diagnoses running clusters.

mod backups;
mod fix;
mod total_loss;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use backups::TOTAL_LOSS;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::OptionFuture;
use k3sup_rs_cluster::checks::{
    ClusterFacts, Finding, HostObservation, acknowledge, acknowledgement_problem, refuse_start,
};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::{Check, Problem, Severity, Subject};
use k3sup_rs_core::yaml::report;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::history::RunStatus;
use k3sup_rs_runner::reach::{InventoryConnector, fleet};
use k3sup_rs_runner::{Job, Library, Options};
use k3sup_rs_safeguards::{SurveyPurpose, examine};
use k3sup_rs_ssh::Progress;

use crate::secrets_encrypt::stored;
use crate::{Context, journal, kubernetes};

/// Options for the preflight checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct PreflightRequest {
    /// Fixes what can be fixed, after confirmation, and then checks again.
    pub fix: bool,
}

/// Checks whether a cluster can be brought up on the hosts.
pub async fn preflight(
    context: &Context,
    request: PreflightRequest,
) -> Result<Vec<Finding>, Failure> {
    let (inventory, connector) = open(context, SurveyPurpose::Preflight)?;
    let limit = context.options.limit.as_deref();
    let check = || run_checks(context, &inventory, limit, &connector, SurveyPurpose::Preflight);
    let (cluster, findings) = check().await?;
    if request.fix && fix::fix(context, &inventory, &connector, &cluster, &findings).await? {
        return Ok(render(context, check().await?.1));
    }
    Ok(render(context, findings))
}

fn render(context: &Context, problems: Vec<Problem>) -> Vec<Finding> {
    let inventories = context.options.quoted_inventories();
    problems.into_iter().map(|problem| Finding::new(problem, &inventories)).collect()
}

/// Runs the preflight checks and the checks of a running cluster.
pub async fn doctor(context: &Context) -> Result<Vec<Finding>, Failure> {
    let (inventory, connector) = open(context, SurveyPurpose::Doctor)?;
    let limit = context.options.limit.as_deref();
    let has_kubernetes = kubernetes::is_enabled(&inventory);
    let (hosts_checked, after_host_checks) = oneshot::channel();
    // All wait for the same unreachable hosts.
    let (secrets, backups, findings, workloads) = futures::join!(
        OptionFuture::from(
            (has_kubernetes && limit.is_none())
                .then(|| Box::pin(stored::examine(&inventory, &connector)))
        ),
        OptionFuture::from(
            limit.is_none().then(|| Box::pin(backups::examine(context, &inventory, &connector)))
        ),
        Box::pin(run_checks(context, &inventory, limit, &connector, SurveyPurpose::Doctor))
            .inspect(|_| drop(hosts_checked)),
        OptionFuture::from(has_kubernetes.then(|| {
            Box::pin(kubernetes::doctor::examine(&inventory, &connector, after_host_checks))
        }))
    );
    let (_, mut findings) = findings?;
    let surveyed: Vec<String> =
        findings.iter().filter_map(|finding| finding.host().map(str::to_owned)).collect();
    for mut finding in workloads.unwrap_or_default() {
        if finding.check == Check::Volumes
            && crate::volume::is_enabled(&inventory)
            && !finding.remedy.is_empty()
        {
            let step = "use replicated storage if they cannot wait until `replace` has restored \
                        their backups";
            finding.remedy = Remedy::manual(step);
        }
        // An adopted node may have another name than its host.
        if let Some(node) =
            finding.host().map(str::to_owned).filter(|node| !surveyed.contains(node))
        {
            if limit.is_some() || finding.severity < Severity::Warning {
                continue;
            }
            finding.message = format!("node {node}: {}", finding.message);
            finding.subject = Subject::Cluster;
        }
        findings.push(finding);
    }
    findings.extend(secrets.flatten());
    findings.extend(backups.unwrap_or_default());
    // The servers have no record of a first `up`, or of a run of an earlier release.
    if findings.iter().all(|finding| finding.value != "interrupted") {
        findings.extend(interrupted_run(&inventory));
    }
    acknowledge_warnings(context, &inventory, &mut findings);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    Ok(render(context, findings))
}

/// Applies `doctor_acknowledged`. A finding about the whole cluster uses the first server's list.
fn acknowledge_warnings(context: &Context, inventory: &Inventory, findings: &mut [Problem]) {
    let mut problems = BTreeSet::new();
    for finding in findings {
        let host = finding
            .host()
            .and_then(|name| inventory.host(name))
            .or_else(|| inventory.servers().next());
        let Some(host) = host else {
            continue;
        };
        let entries = host.settings().doctor_acknowledged();
        problems.extend(entries.iter().filter_map(|entry| acknowledgement_problem(entry)));
        acknowledge(finding, entries.iter().map(String::as_str));
    }
    for problem in problems {
        context.warning(&format!("warning: `doctor_acknowledged`: {problem}"));
    }
}

/// Warns if this control node's last run on the cluster was killed.
fn interrupted_run(inventory: &Inventory) -> Option<Problem> {
    let run = journal::list(Some(&inventory.cluster_name)).ok()?.find(|run| !run.check)?;
    let message = format!("the last run, `{}`, was interrupted", run.beginning.what);
    let problem = Problem::warning(Check::Settings, "interrupted", message)
        .with_impact("an unfinished operation may have changed only some of the hosts")
        .advise("to finish it, run the same command again");
    (run.outcome == RunStatus::Died).then_some(problem)
}

/// Returns the inventory and a connector to its hosts.
pub(crate) fn open(
    context: &Context,
    purpose: SurveyPurpose,
) -> Result<(Inventory, InventoryConnector), Failure> {
    let inventory = context.inventory()?;
    if inventory.servers().next().is_none() {
        return Err(Failure::new(ExitCode::BadInput, "no host is in the group `servers`"));
    }
    for warning in report(&inventory.warnings).lines() {
        context.warning(&format!("warning: {warning}"));
    }
    let observer = context.clone();
    let on_progress = move |host: &str, progress: Progress| {
        if let Progress::Warning(message) = progress {
            observer.warning(&format!("warning: {host}: {message}"));
        }
    };
    // The lab hosts of a new cluster do not exist until they are started.
    let start_lab_hosts = purpose == SurveyPurpose::Preflight;
    let connector = InventoryConnector::new(
        &inventory,
        &context.login()?,
        start_lab_hosts,
        Arc::new(on_progress),
    )
    .with_binaries(context.options.bin_dir.as_deref());
    Ok((inventory, connector))
}

/// Runs the checks on the hosts of `inventory`.
async fn run_checks(
    context: &Context,
    inventory: &Inventory,
    limit: Option<&str>,
    connector: &InventoryConnector,
    purpose: SurveyPurpose,
) -> Result<(ClusterFacts, Vec<Problem>), Failure> {
    let job = read_only_job(inventory, limit, connector);
    examine(job, inventory, purpose, &mut WarningSink(context)).await
}

/// Returns a job that changes nothing. Its `stamp` is the start time in seconds since the Unix
/// epoch.
pub(crate) fn read_only_job<'a>(
    inventory: &Inventory,
    limit: Option<&str>,
    connector: &'a InventoryConnector,
) -> Job<'a> {
    let token = inventory.token.clone().unwrap_or_default();
    let (id, stamp) = journal::new_run_id();
    Job {
        playbook: "",
        library: Library::built_in(&k3sup_rs_safeguards::BUILT_INS),
        fleet: fleet(inventory, token),
        options: Options { check: true, limit: limit.map(str::to_owned), ..Options::default() },
        connector,
        id,
        stamp,
        journal: None,
        interrupted: Arc::new(AtomicBool::new(false)),
    }
}

/// Checks that a node can start on the host `name`, before it joins a running cluster. With
/// `keeps_data`, the host's data is not moved aside first.
///
/// # Errors
/// Fails with the findings that would prevent it from starting.
pub(crate) async fn check_joining_host(
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
    name: &str,
    force: bool,
    keeps_data: bool,
) -> Result<(), Failure> {
    let (cluster, findings) =
        run_checks(context, inventory, None, connector, SurveyPurpose::Preflight).await?;
    if keeps_data {
        refuse_foreign_data(&cluster, name)?;
    }
    // The other findings about data concern the node that leaves, and other hosts do not block it.
    let is_relevant = |finding: &Problem| {
        finding.host() == Some(name) && !matches!(finding.check, Check::Reach | Check::Data)
    };
    refuse_start(findings.into_iter().filter(is_relevant), force)
}

/// Refuses the host `name` if it has data under a CA that no other host has.
fn refuse_foreign_data(cluster: &ClusterFacts, name: &str) -> Result<(), Failure> {
    let authority =
        |host: &HostObservation| host.disk.as_ref().filter(|it| !it.removed)?.ca_hash.clone();
    let Some(host) = cluster.hosts.iter().find(|host| host.name == name) else { return Ok(()) };
    let others = cluster.hosts.iter().filter(|host| host.name != name);
    let others: Vec<String> = others.filter_map(authority).collect();
    if authority(host).is_none_or(|own| others.is_empty() || others.contains(&own)) {
        return Ok(());
    }
    let address = host.node_ip.as_deref().unwrap_or(name);
    let message =
        format!("the new host {address} has the data of another cluster in {}", host.data_dir);
    let remedy = Remedy::manual("uninstall that node first, or choose another host").then_again();
    Err(Problem::new(message, remedy).nothing_changed().into())
}

/// A sink that reports only warnings immediately. Everything else is reported in the findings.
pub(crate) struct WarningSink<'a>(pub(crate) &'a Context);

impl EventSink for WarningSink<'_> {
    fn event(&mut self, event: &Event) {
        if let Event::Warning { message } = event {
            self.0.warning(&format!("warning: {message}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::DiskView;

    use super::*;

    #[test]
    fn a_new_host_must_not_have_the_data_of_another_cluster() {
        let is_refused = |authority: Option<&str>| {
            let host = |name: &str, authority: Option<&str>| {
                let disk =
                    |it: &str| DiskView { ca_hash: Some(it.to_owned()), ..DiskView::default() };
                HostObservation {
                    name: name.to_owned(),
                    disk: authority.map(disk),
                    ..HostObservation::default()
                }
            };
            let hosts = vec![host("old", Some("a")), host("new", authority)];
            refuse_foreign_data(&ClusterFacts { hosts, ..ClusterFacts::default() }, "new").is_err()
        };
        assert_eq!([None, Some("a"), Some("b")].map(is_refused), [false, false, true]);
    }
}
