//! The cluster's policy for a run: the phases that precede the tasks, and the check of each task's
//! changes. Ansible's semantics are in `execution` and `variables`.
//!
//! An operation lists its phases. A playbook adds those whose variables or modules it refers to,
//! and cannot remove any.

pub(crate) mod addresses;
pub(crate) mod api_servers;
pub(crate) mod bootstrap;
mod demand;
pub(crate) mod jobs;
pub(crate) mod outages;
pub(crate) mod quorum;
pub(crate) mod repair;
pub(crate) mod rolling;
pub(crate) mod serial_restart;
pub(crate) mod servers;
pub(crate) mod shared_settings;
pub(crate) mod virtual_ip;

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_template::Var;

use self::addresses::check_addresses;
use self::bootstrap::{check_bootstrap, plan_bootstrap};
use self::demand::{phases_of_playbook, phases_of_step};
use self::outages::{Requirement, require};
use self::servers::check_fences;
use self::virtual_ip::check_virtual_ip;
use crate::Run;
use crate::distribution::Provisioning;
use crate::observe::ClusterRun as _;
use crate::preflight::{check_release_requirements, preflight, warn_about_snapshots};
use crate::preview::config_check::check_planned_configuration;
use crate::rules;
use crate::rules::Intent;
use crate::token::{choose_token, mask_tokens};
use crate::workloads::{plan_rollout, prepare_workloads};

/// A step that reads or checks the cluster before a playbook runs. No phase changes a host. They
/// run in the order of this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Reads the state of all servers, targeted or not. Refuses hosts that are not what the
    /// inventory says, and settings that must be equal on the servers but differ.
    /// Every other phase implies it.
    ObserveCluster,
    /// Finds or downloads the release of K3s or Kubernetes, and checks that the hosts can run it.
    ResolveRelease,
    /// Refuses to continue unless it is certain whether each server bootstraps, joins or starts.
    CheckBootstrap,
    /// Finds the cluster's token, if the servers reveal it.
    FindToken,
    /// Like [`Self::FindToken`], but the run cannot continue without a token.
    RequireToken,
    /// Divides the agents into the batches in which they restart.
    PlanRollout,
    /// Reads and validates the inventory's files, manifests, charts, labels and taints.
    ReadWorkloads,
    /// Renders and parses the node configuration that the playbook would write.
    CheckConfiguration,
    /// Warns about snapshots that have failed or are missing.
    CheckSnapshots,
    /// Checks the hosts on which a node will be started.
    Preflight,
    /// Refuses to start nodes that would wait for servers which are down.
    RequireServers,
    /// Refuses to restart nodes that cannot start at their configured addresses.
    RequireAddresses,
    /// Refuses to continue while a node is down.
    RequireAllNodes,
}

impl Phase {
    /// The phases of an operation that maintains a cluster, and installs nothing.
    pub const MAINTENANCE: &[Self] =
        &[Self::ObserveCluster, Self::FindToken, Self::PlanRollout, Self::CheckConfiguration];
}

/// The phases that any use of the cluster's state needs.
pub(crate) const CLUSTER_STATE: &[Phase] = &[Phase::ObserveCluster, Phase::FindToken];

pub(crate) fn has_phase(run: &Run<'_>, phase: Phase) -> bool {
    run.policy.phases.contains(&phase)
}

/// Returns whether tasks see the cluster's variables.
fn has_cluster(run: &Run<'_>) -> bool {
    run.server_count > 0 || run.policy.is_operation
}

/// Observes the hosts, and runs the `listed` phases and those that `playbook` needs.
pub(crate) async fn start(
    run: &mut Run<'_>,
    playbook: &Playbook,
    listed: &[Phase],
) -> Result<(), Failure> {
    run.policy.phases = phases_of_playbook(run, playbook)?.into_iter().collect();
    run.policy.phases.extend(listed);
    if !run.policy.phases.is_empty() {
        run.policy.phases.insert(Phase::ObserveCluster);
    }
    run_phases(run, playbook, run.policy.phases.clone()).await
}

/// Provides what `step` is about to read on the hosts of `wave`.
pub(crate) async fn prepare_step(
    run: &mut Run<'_>,
    step: &TaskStep,
    vars: &PlayVars,
    wave: &[usize],
) -> Result<(), Failure> {
    let is_user_defined = !run.policy.is_operation;
    if !has_cluster(run) || (!is_user_defined && run.cluster.has_ca()) {
        return Ok(());
    }
    let hosts = run.hosts_reaching(wave, step);
    if hosts.is_empty() {
        return Ok(());
    }
    let needed = phases_of_step(run, step, vars, &hosts);
    add_phases(run, &needed).await?;
    // The token contains the hash of the CA, which a new cluster has once a server has started.
    if needed.contains(&Phase::RequireToken) && !run.cluster.has_ca() {
        run.refresh_cluster().await;
    }
    Ok(())
}

/// Runs the phases that a user's playbook turns out to need, for example in a dynamic include.
pub(crate) async fn add_phases(run: &mut Run<'_>, needed: &[Phase]) -> Result<(), Failure> {
    let mut added: BTreeSet<Phase> =
        needed.iter().copied().filter(|phase| !has_phase(run, *phase)).collect();
    if added.is_empty() || run.server_count == 0 || run.policy.is_operation {
        return Ok(());
    }
    run.policy.phases.extend(&added);
    // The token's checks depend on the other phases, so they are repeated.
    added.extend(run.policy.phases.range(Phase::FindToken..=Phase::RequireToken));
    run_phases(run, &no_plays(), added).await
}

/// Observes the hosts and runs `phases`. The future is boxed because every task may await it.
fn run_phases<'s>(
    run: &'s mut Run<'_>,
    playbook: &'s Playbook,
    phases: BTreeSet<Phase>,
) -> LocalBoxFuture<'s, Result<(), Failure>> {
    Box::pin(async move {
        run.gather(playbook).await?;
        run.lock.include_new_hosts();
        mask_tokens(run)?;
        check_fences(run)?;
        crate::transaction::resume(run);
        for phase in phases {
            run_phase(run, phase, playbook).await?;
        }
        Ok(())
    })
}

async fn run_phase(run: &mut Run<'_>, phase: Phase, playbook: &Playbook) -> Result<(), Failure> {
    match phase {
        Phase::ObserveCluster => {
            crate::envelope::identify(run).await?;
            check_addresses(run)?;
            run.refuse_differing_settings()?;
            plan_bootstrap(run);
        }
        // Observing the hosts has resolved it. A restore has checked it already.
        Phase::ResolveRelease if !run.context.options.past_fence => {
            hash_release_files(run);
            let applies_settings = has_phase(run, Phase::CheckBootstrap);
            run.provisioner().check_release(&mut Provisioning(run), applies_settings).await?;
            check_release_requirements(run).await?;
        }
        Phase::CheckBootstrap => check_bootstrap(run)?,
        Phase::FindToken if !has_phase(run, Phase::RequireToken) => {
            choose_token(run, false).await?;
        }
        Phase::RequireToken => choose_token(run, true).await?,
        Phase::PlanRollout => plan_rollout(run),
        Phase::ReadWorkloads => prepare_workloads(run).await?,
        Phase::CheckConfiguration => {
            run.policy.planned_files = check_planned_configuration(run, playbook)?;
        }
        Phase::CheckSnapshots => warn_about_snapshots(run),
        Phase::RequireServers => require(run, Requirement::ServersForTargets).await?,
        Phase::RequireAddresses => require(run, Requirement::Addresses).await?,
        Phase::RequireAllNodes => require(run, Requirement::AllNodes).await?,
        Phase::Preflight => {
            check_virtual_ip(run).await?;
            if !run.context.options.skip_preflight {
                rules::require(run, &Intent::of(run), &[rules::HOSTS]).await?;
                preflight(run).await?;
            }
        }
        Phase::ResolveRelease | Phase::FindToken => {}
    }
    Ok(())
}

/// Hashes the programs and images of Kubernetes while the later phases wait for the hosts.
fn hash_release_files(run: &Run<'_>) {
    let mut paths = BTreeSet::new();
    // Lab hosts get links instead of copies.
    for host in run.hosts.iter().filter(|host| host.lab_root().is_empty()) {
        let Some(Var::Plain(source)) = run.prepared_var(host.name(), "kubernetes_source") else {
            continue;
        };
        let list = |key| source.get(key).and_then(|it| it.as_array()).into_iter().flatten();
        let programs = list("programs").filter_map(|it| it.get("path"));
        let files = programs.chain(source.get("kubectl")).chain(list("images"));
        paths.extend(files.filter_map(|it| Some(it.as_str()?.into())));
    }
    run.context.library.files.read_ahead(paths);
}

/// Returns a playbook with which hosts are observed without reading anything for tasks.
pub(crate) fn no_plays() -> Playbook {
    Playbook { file: String::new(), plays: Vec::new() }
}
