//! Observes the cluster of a run, and reports what is unsafe about it.

use k3sup_rs_ansible::playbook::Playbook;
use k3sup_rs_cluster::fence::FENCE_PATH;
use k3sup_rs_cluster::safety::{SafetyRule, describe};
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::Provisioner;
use k3sup_rs_distribution::RunHost;
use k3sup_rs_protocol::Read;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_runner::event::Event;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_template::{Var, Vars};

use crate::cluster_variables::complete_cluster_variables;
use crate::distribution::Provisioning;
use crate::distribution::run_host;
use crate::firewall_rules::prepare_firewall_rules;
use crate::node_names::warn_about_kept_names;
use crate::phases::addresses::plan_addresses;
use crate::phases::has_phase;
use crate::phases::servers::select_participants;
use crate::phases::virtual_ip::prepare_virtual_ip;
use crate::{Phase, Run};

/// The maximum size of a fence file to read.
const FENCE_BYTES_MAX: u64 = 64 * 1024;

/// Returns the read that detects whether a server is fenced.
pub(crate) fn fence_read(data_dir: &str) -> Read {
    Read::File { path: format!("{data_dir}/{FENCE_PATH}"), bytes_max: FENCE_BYTES_MAX }
}

/// Returns the reads with which a run first observes `host`, besides those of its tasks.
pub(crate) fn state_reads(run: &Run<'_>, host: &HostRun) -> Vec<Read> {
    let mut reads = if host.run_files.has_paths() { host.run_files.reads() } else { Vec::new() };
    let Some(location) = run.cluster.locations.get(host.name()) else { return reads };
    if has_phase(run, Phase::ObserveCluster) {
        reads.extend(location.state_reads());
        reads.extend(crate::envelope::reads(host, location));
        if host.fleet.role != Some(Role::LoadBalancer) {
            reads.push(location.config_read());
            reads.extend(crate::transaction::reads(&location.layout));
        }
    }
    reads.extend(crate::token::reads(&location.layout));
    if has_phase(run, Phase::ResolveRelease) {
        reads.extend(crate::distribution::node_reads(location).installed_release());
    }
    if host.is_server() {
        reads.push(fence_read(&location.layout.data_dir));
        reads.extend(crate::phases::virtual_ip::reads(host));
    }
    reads
}

/// What the policy adds to a run.
pub(crate) trait ClusterRun {
    /// Connects to the hosts that take part and observes them: first their facts, then everything
    /// that the playbook's tasks need to read.
    async fn gather(&mut self, playbook: &Playbook) -> Result<(), Failure>;

    /// Rereads the servers' disk and node state where changes have made it stale.
    async fn refresh_cluster(&mut self);

    /// Rereads the servers' disk and node state.
    async fn reobserve_cluster(&mut self);

    /// Returns the cluster view of a server that sees a leader, or else that of any server.
    fn best_view(&self) -> Option<&ClusterView>;

    /// Reports `findings` as blocking.
    ///
    /// # Errors
    /// Returns an error if there are any findings.
    fn refuse(&self, findings: &[Problem<SafetyRule>]) -> Result<(), Failure>;

    /// Reports `findings`. `refuses` says whether they end the run.
    fn report_findings(&self, findings: &[Problem<SafetyRule>], refuses: bool);

    /// Returns the distribution that this run provisions.
    fn provisioner(&self) -> &'static dyn Provisioner;

    /// Has the distribution validate the hosts' settings, and records the result.
    async fn prepare_distribution(&mut self) -> Result<(), Failure>;

    /// Refuses the run if settings that must be equal on all servers differ.
    fn refuse_differing_settings(&self) -> Result<(), Failure>;

    /// Returns all hosts with the variables that a task outside of any play would see.
    fn hosts_with_vars(&self) -> Vec<(RunHost<'_>, Vars)>;

    /// Returns a variable that the distribution has set for `host`.
    fn prepared_var(&self, host: &str, name: &str) -> Option<&Var>;
}

impl ClusterRun for Run<'_> {
    async fn gather(&mut self, playbook: &Playbook) -> Result<(), Failure> {
        self.set_initial_logins(playbook);
        let participates = select_participants(self, playbook);
        let facts =
            |participates: &bool| if *participates { vec![Read::Facts] } else { Vec::new() };
        self.read_all(participates.iter().map(facts).collect()).await;
        // A host that was observed before may have this run's own lock and markers by now.
        let is_new: Vec<bool> = self.hosts.iter().map(|host| !host.run_files.has_paths()).collect();
        for (host, _) in self.hosts.iter_mut().zip(&is_new).filter(|(_, is_new)| **is_new) {
            host.locate_run_files();
        }
        self.cluster.locate_nodes(&self.context.engine, &self.fleet, &self.hosts);
        complete_cluster_variables(self)?;
        warn_about_kept_names(self);
        self.prepare_distribution().await?;
        prepare_firewall_rules(self)?;
        let mut planned_reads = self.task_reads(playbook);
        for ((host, reads), participates) in
            self.hosts.iter().zip(&mut planned_reads).zip(participates)
        {
            reads.extend(participates.then(|| state_reads(self, host)).into_iter().flatten());
        }
        self.read_all(planned_reads).await;
        prepare_virtual_ip(self);
        if has_phase(self, Phase::ObserveCluster) {
            plan_addresses(self).await;
        }
        let new_hosts = self.hosts.iter_mut().zip(is_new).filter(|(_, is_new)| *is_new);
        let tasks = new_hosts.map(|(host, _)| host.read_run_files(&self.context));
        self.context.for_all_hosts(tasks).await;
        Ok(())
    }

    async fn refresh_cluster(&mut self) {
        let reads = self
            .hosts
            .iter()
            .map(|host| match self.cluster.locations.get(host.name()) {
                Some(location) if host.fleet.role == Some(Role::Server) => {
                    location.state_reads().to_vec()
                }
                _ => Vec::new(),
            })
            .collect();
        self.read_all(reads).await;
        if !self.cluster.has_ca() {
            self.cluster.update_ca_hash(&self.hosts);
        }
    }

    async fn reobserve_cluster(&mut self) {
        for host in &mut self.hosts {
            if let Some(index) = self.cluster.locations.get(host.name())
                && host.fleet.role == Some(Role::Server)
            {
                host.invalidate_reads(&index.state_reads());
            }
        }
        self.refresh_cluster().await;
    }

    fn best_view(&self) -> Option<&ClusterView> {
        // An agent's view does not list the nodes, so it is the last resort.
        let (servers, agents): (Vec<_>, Vec<_>) =
            self.hosts.iter().partition(|host| host.fleet.role == Some(Role::Server));
        let views = servers.into_iter().chain(agents).filter_map(|host| self.cluster.view(host));
        k3sup_rs_cluster::split_brain::best_view(views)
    }

    fn refuse(&self, findings: &[Problem<SafetyRule>]) -> Result<(), Failure> {
        self.report_findings(findings, true);
        let Some(first) = findings.first() else { return Ok(()) };
        let lines: Vec<String> = findings.iter().map(describe).collect();
        let message = self.context.masker.mask(&format!("not safe: {}", lines.join("\n")));
        Err(Problem::new(message, first.remedy.clone()).into())
    }

    fn report_findings(&self, findings: &[Problem<SafetyRule>], refuses: bool) {
        for finding in findings {
            let message = self.context.masker.mask(&finding.message);
            let rule = finding.check.name().to_owned();
            self.context.emit(&Event::Safety { rule, message, refuses });
        }
    }

    fn provisioner(&self) -> &'static dyn Provisioner {
        crate::distribution::provisioner(self.fleet.distribution)
    }

    async fn prepare_distribution(&mut self) -> Result<(), Failure> {
        let installs = has_phase(self, Phase::ResolveRelease);
        let preparation = self.provisioner().prepare(&mut Provisioning(self), installs).await?;
        self.cluster.differences = preparation.differences;
        self.cluster.has_external_datastore = preparation.has_external_datastore;
        self.cluster.has_underived_agent_token =
            self.fleet.distribution == Distribution::K3s && !preparation.derives_agent_token;
        self.cluster.own_manifests = preparation.manifests;
        for host in preparation.hosts {
            if let Some(location) = self.cluster.locations.get_mut(&host.name) {
                if let Some(supervisor) = host.supervisor {
                    location.supervisor = supervisor;
                }
                if let Some(node) = &mut location.k3s {
                    node.has_kubelet &= !host.disables_kubelet;
                }
                if let Some(node) = &mut location.kubernetes {
                    node.has_kubelet &= !host.disables_kubelet;
                }
            }
            self.cluster.extra_host_vars.entry(host.name).or_default().extend(host.vars);
        }
        Ok(())
    }

    fn refuse_differing_settings(&self) -> Result<(), Failure> {
        if self.cluster.differences.is_empty() {
            return Ok(());
        }
        Err(Failure::new(ExitCode::BadInput, self.cluster.differences.join("\n"))
            .hint("nothing was changed; `config` is documented in docs/guide/k3s.md"))
    }

    fn hosts_with_vars(&self) -> Vec<(RunHost<'_>, Vars)> {
        let no_play = PlayVars::default();
        let scope = self.scope(&no_play);
        let vars = |host| scope.host(host);
        self.hosts.iter().map(|host| (run_host(self, host), vars(host))).collect()
    }

    fn prepared_var(&self, host: &str, name: &str) -> Option<&Var> {
        self.cluster.extra_host_vars.get(host)?.get(name)
    }
}
