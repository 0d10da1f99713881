//! The cluster's policy for a run: the phases that precede the tasks, and the check of each task's
//! changes. Ansible's semantics are in `execution` and `variables`.
//!
//! An operation lists its phases. A playbook adds those whose variables or modules it refers to,
//! and cannot remove any.

mod addresses;
mod api_servers;
mod bootstrap;
mod cluster_dns;
mod demand;
mod eviction;
pub(crate) mod outages;
mod quorum;
pub(crate) mod repair;
mod servers;
pub(crate) mod virtual_ip;

use std::collections::BTreeSet;

pub(crate) use demand::state_variables;
use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_core::error::Failure;

use self::outages::{Requirement, RestartKind};
use crate::Run;
use crate::variables::vars::PlayVars;

/// A step that reads or checks the cluster before a playbook runs. No phase changes a host. They
/// run in the order of this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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
    /// Refuses to restart working nodes that lack a file with which they start.
    RequireFiles,
}

impl Phase {
    /// The phases of an operation that maintains a cluster, and installs nothing.
    pub const MAINTENANCE: &[Self] =
        &[Self::ObserveCluster, Self::FindToken, Self::PlanRollout, Self::CheckConfiguration];
}

/// The phases that any use of the cluster's state needs.
pub(crate) const CLUSTER_STATE: &[Phase] = &[Phase::ObserveCluster, Phase::FindToken];

impl Run<'_> {
    pub(crate) fn has_phase(&self, phase: Phase) -> bool {
        self.phases.contains(&phase)
    }

    /// Returns whether tasks see the cluster's variables.
    fn has_cluster(&self) -> bool {
        self.server_count > 0 || !self.context.library.is_user_playbook()
    }

    /// Observes the hosts, and runs the `listed` phases and those that `playbook` needs.
    pub(crate) async fn start(
        &mut self,
        playbook: &Playbook,
        listed: &[Phase],
    ) -> Result<(), Failure> {
        self.phases = self.phases_of_playbook(playbook)?.into_iter().collect();
        self.phases.extend(listed);
        if !self.phases.is_empty() {
            self.phases.insert(Phase::ObserveCluster);
        }
        self.run_phases(playbook, self.phases.clone()).await
    }

    /// Provides what `step` is about to read on the hosts of `wave`.
    pub(crate) async fn prepare_step(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        wave: &[usize],
    ) -> Result<(), Failure> {
        let is_user_defined = self.context.library.is_user_playbook();
        if !self.has_cluster() || (!is_user_defined && self.cluster.has_ca()) {
            return Ok(());
        }
        let hosts = self.hosts_reaching(wave, step);
        if hosts.is_empty() {
            return Ok(());
        }
        let needed = self.phases_of_step(step, vars, &hosts);
        self.add_phases(&needed).await?;
        // The token contains the hash of the CA, which a new cluster has once a server has started.
        if needed.contains(&Phase::RequireToken) && !self.cluster.has_ca() {
            self.refresh_cluster().await;
        }
        Ok(())
    }

    /// Runs the phases that a user's playbook turns out to need, for example in a dynamic include.
    pub(crate) async fn add_phases(&mut self, needed: &[Phase]) -> Result<(), Failure> {
        let mut added: BTreeSet<Phase> =
            needed.iter().copied().filter(|phase| !self.has_phase(*phase)).collect();
        if added.is_empty() || self.server_count == 0 || !self.context.library.is_user_playbook() {
            return Ok(());
        }
        self.phases.extend(&added);
        // The token's checks depend on the other phases, so they are repeated.
        added.extend(self.phases.range(Phase::FindToken..=Phase::RequireToken));
        self.run_phases(&no_plays(), added).await
    }

    /// Observes the hosts and runs `phases`. The future is boxed because every task may await it.
    fn run_phases<'s>(
        &'s mut self,
        playbook: &'s Playbook,
        phases: BTreeSet<Phase>,
    ) -> LocalBoxFuture<'s, Result<(), Failure>> {
        Box::pin(async move {
            self.gather(playbook).await?;
            self.lock.include_new_hosts();
            self.mask_tokens()?;
            self.check_fences()?;
            crate::transaction::resume(self);
            for phase in phases {
                self.run_phase(phase, playbook).await?;
            }
            Ok(())
        })
    }

    async fn run_phase(&mut self, phase: Phase, playbook: &Playbook) -> Result<(), Failure> {
        match phase {
            Phase::ObserveCluster => {
                crate::envelope::identify(self).await?;
                self.check_addresses()?;
                self.refuse_differing_settings()?;
                self.plan_bootstrap();
            }
            // Observing the hosts has resolved it. A restore has checked it already.
            Phase::ResolveRelease if !self.context.options.past_fence => {
                let applies_settings = self.has_phase(Phase::CheckBootstrap);
                self.provisioner().check_release(self, applies_settings).await?;
                self.check_release_requirements().await?;
            }
            Phase::CheckBootstrap => self.check_bootstrap()?,
            Phase::FindToken if !self.has_phase(Phase::RequireToken) => {
                self.choose_token(false).await?;
            }
            Phase::RequireToken => self.choose_token(true).await?,
            Phase::PlanRollout => self.plan_rollout(),
            Phase::ReadWorkloads => self.prepare_workloads().await?,
            Phase::CheckConfiguration => self.check_planned_configuration(playbook)?,
            Phase::CheckSnapshots => self.warn_about_snapshots(),
            Phase::RequireServers => self.require(Requirement::ServersForTargets).await?,
            Phase::RequireAddresses => self.require(Requirement::Addresses).await?,
            Phase::RequireAllNodes => self.require(Requirement::AllNodes).await?,
            Phase::RequireFiles => self.require_files(RestartKind::Service).await?,
            Phase::Preflight => {
                self.warn_about_cluster_dns();
                self.check_virtual_ip().await?;
                if !self.context.options.skip_preflight {
                    self.check_eviction_thresholds().await?;
                    self.preflight().await?;
                }
            }
            Phase::ResolveRelease | Phase::FindToken => {}
        }
        Ok(())
    }
}

/// Returns a playbook with which hosts are observed without reading anything for tasks.
fn no_plays() -> Playbook {
    Playbook { file: String::new(), plays: Vec::new() }
}
