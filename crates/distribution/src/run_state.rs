//! A distribution's access to a playbook run.

use futures::future::LocalBoxFuture;
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::{K3sNode, Layout, Role};
use k3sup_rs_protocol::view::ClusterView;
use k3sup_rs_protocol::{Facts, Read, ReadResult};
use k3sup_rs_template::{Engine, Var, Vars};

/// One host of a run.
#[derive(Clone, Copy)]
pub struct RunHost<'a> {
    /// The host's name in the inventory.
    pub name: &'a str,
    /// The host's role, if it has one.
    pub role: Option<Role>,
    /// The host's facts, once it has been reached.
    pub facts: Option<&'a Facts>,
    /// The host's variables from the inventory.
    pub inventory_vars: &'a Vars,
    /// The host is outside `--limit`: it is observed, but not changed.
    pub is_read_only: bool,
    /// The node's paths, once the facts are known.
    pub layout: Option<&'a Layout>,
    /// The K3s node on the host, once the facts are known.
    pub k3s: Option<&'a K3sNode>,
}

/// The state of a playbook run before its first task.
pub trait RunState {
    /// Returns the template engine.
    fn engine(&self) -> &Engine;

    /// Returns all hosts of the run.
    fn hosts(&self) -> Vec<RunHost<'_>>;

    /// Returns the host called `name`.
    fn host(&self, name: &str) -> Option<RunHost<'_>>;

    /// Returns all hosts with the variables that a task outside of any play would see.
    fn hosts_with_vars(&self) -> Vec<(RunHost<'_>, Vars)>;

    /// Returns a variable from the command line.
    fn extra_var(&self, name: &str) -> Option<&Var>;

    /// Returns a variable that [`crate::Provisioner::prepare`] set for `host`.
    fn prepared_var(&self, host: &str, name: &str) -> Option<&Var>;

    /// Sends one list of reads to each host, in the order of [`Self::hosts`] and in parallel.
    fn read_hosts(&mut self, reads: Vec<Vec<Read>>) -> LocalBoxFuture<'_, ()>;

    /// Returns the cached result of `read` on `host`.
    fn observed(&self, host: &str, read: &Read) -> Option<&ReadResult>;

    /// Returns the read of the cluster as `host` sees it, whose result [`Self::cluster_view`] considers.
    fn cluster_read(&self, _host: &str) -> Option<Read> {
        None
    }

    /// Returns the most authoritative view of the cluster that any node has reported.
    fn cluster_view(&self) -> Option<&ClusterView>;

    /// Returns whether this is a `--check` run.
    fn is_check_mode(&self) -> bool;

    /// Returns whether the run may proceed on fenced hosts (servers that an unfinished restore has
    /// blocked), because it is part of a larger operation that has done its own checks or it resets
    /// the hosts.
    fn is_past_fence(&self) -> bool;

    /// Reports a warning.
    fn warn(&self, message: String);

    /// Reports `finding`, and returns the error that refuses the run.
    fn refuse_run(&self, finding: Problem<SafetyRule>) -> Result<(), Failure>;
}
