//! Gives a distribution access to a run, and applies what it prepares.
//!
//! A run is `past_fence` if it may proceed on servers that have a fence, the marker file of an
//! unfinished restore.

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::template::{Engine, Var, Vars};
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_cluster::protocol::{Read, ReadResult};
use k3sup_rs_cluster::safety::SafetyFinding;
use k3sup_rs_cluster::view::ClusterView;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{Provisioner, RunHost, RunState};

use crate::hosts::host::HostRun;
use crate::phases::has_phase;
use crate::variables::vars::PlayVars;
use crate::{Phase, Run};

impl Run<'_> {
    /// Returns the distribution that this run provisions.
    pub(crate) fn provisioner(&self) -> &'static dyn Provisioner {
        super::provisioner(self.fleet.distribution)
    }

    /// Has the distribution validate the hosts' settings, and records the result.
    pub(crate) async fn prepare_distribution(&mut self) -> Result<(), Failure> {
        let installs = has_phase(self, Phase::ResolveRelease);
        let preparation = self.provisioner().prepare(self, installs).await?;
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

    /// Refuses the run if settings that must be equal on all servers differ.
    pub(crate) fn refuse_differing_settings(&self) -> Result<(), Failure> {
        if self.cluster.differences.is_empty() {
            return Ok(());
        }
        Err(Failure::new(ExitCode::BadInput, self.cluster.differences.join("\n"))
            .hint("nothing was changed; `config` is documented in docs/guide/k3s.md"))
    }

    fn run_host<'h>(&'h self, host: &'h HostRun) -> RunHost<'h> {
        let location = self.cluster.locations.get(host.name());
        RunHost {
            name: host.name(),
            role: host.fleet.role,
            facts: host.facts(),
            inventory_vars: &host.fleet.vars,
            is_read_only: host.observe_only,
            layout: location.map(|location| &location.layout),
            k3s: location.and_then(|location| location.k3s.as_ref()),
        }
    }
}

impl RunState for Run<'_> {
    fn engine(&self) -> &Engine {
        &self.context.engine
    }

    fn hosts(&self) -> Vec<RunHost<'_>> {
        self.hosts.iter().map(|host| self.run_host(host)).collect()
    }

    fn host(&self, name: &str) -> Option<RunHost<'_>> {
        self.hosts.iter().find(|host| host.name() == name).map(|host| self.run_host(host))
    }

    fn hosts_with_vars(&self) -> Vec<(RunHost<'_>, Vars)> {
        let no_play = PlayVars::default();
        let scope = self.scope(&no_play);
        let vars = |host| scope.host(host);
        self.hosts.iter().map(|host| (self.run_host(host), vars(host))).collect()
    }

    fn extra_var(&self, name: &str) -> Option<&Var> {
        self.fleet.extra.get(name)
    }

    fn prepared_var(&self, host: &str, name: &str) -> Option<&Var> {
        self.cluster.extra_host_vars.get(host)?.get(name)
    }

    fn read_hosts(&mut self, reads: Vec<Vec<Read>>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.read_all(reads))
    }

    fn observed(&self, name: &str, read: &Read) -> Option<&ReadResult> {
        self.hosts.iter().find(|host| host.name() == name)?.host_state.peek(read)
    }

    fn cluster_read(&self, host: &str) -> Option<Read> {
        Some(self.cluster.locations.get(host)?.cluster_read())
    }

    fn cluster_view(&self) -> Option<&ClusterView> {
        self.best_view()
    }

    fn is_check_mode(&self) -> bool {
        self.context.options.check
    }

    fn is_past_fence(&self) -> bool {
        self.context.options.past_fence
    }

    fn warn(&self, message: String) {
        self.context.warn(message);
    }

    fn refuse_run(&self, finding: SafetyFinding) -> Result<(), Failure> {
        self.refuse(&[finding])
    }
}
