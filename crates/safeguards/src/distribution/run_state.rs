//! Gives a distribution access to a run.
//!
//! A run is `past_fence` if it may proceed on servers that have a fence, the marker file of an
//! unfinished restore.

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::{RunHost, RunState};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::{Engine, Var, Vars};

use crate::Run;
use crate::observe::ClusterRun as _;

/// A run, as a distribution sees it.
pub(crate) struct Provisioning<'r, 'a>(pub(crate) &'r mut Run<'a>);

/// Describes `host` for a distribution.
pub(crate) fn run_host<'h>(run: &'h Run<'_>, host: &'h HostRun) -> RunHost<'h> {
    let location = run.cluster.locations.get(host.name());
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

impl RunState for Provisioning<'_, '_> {
    fn engine(&self) -> &Engine {
        &self.0.context.engine
    }

    fn hosts(&self) -> Vec<RunHost<'_>> {
        self.0.hosts.iter().map(|host| run_host(self.0, host)).collect()
    }

    fn host(&self, name: &str) -> Option<RunHost<'_>> {
        self.0.hosts.iter().find(|host| host.name() == name).map(|host| run_host(self.0, host))
    }

    fn hosts_with_vars(&self) -> Vec<(RunHost<'_>, Vars)> {
        self.0.hosts_with_vars()
    }

    fn extra_var(&self, name: &str) -> Option<&Var> {
        self.0.fleet.extra.get(name)
    }

    fn prepared_var(&self, host: &str, name: &str) -> Option<&Var> {
        self.0.prepared_var(host, name)
    }

    fn read_hosts(&mut self, reads: Vec<Vec<Read>>) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.0.read_all(reads))
    }

    fn observed(&self, name: &str, read: &Read) -> Option<&ReadResult> {
        self.0.hosts.iter().find(|host| host.name() == name)?.host_state.peek(read)
    }

    fn cluster_read(&self, host: &str) -> Option<Read> {
        Some(self.0.cluster.locations.get(host)?.cluster_read())
    }

    fn cluster_view(&self) -> Option<&ClusterView> {
        self.0.best_view()
    }

    fn is_check_mode(&self) -> bool {
        self.0.context.options.check
    }

    fn is_past_fence(&self) -> bool {
        self.0.context.options.past_fence
    }

    fn warn(&self, message: String) {
        self.0.context.warn(message);
    }

    fn refuse_run(&self, finding: Problem<SafetyRule>) -> Result<(), Failure> {
        self.0.refuse(&[finding])
    }
}
