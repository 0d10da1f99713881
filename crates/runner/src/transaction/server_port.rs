//! Refuses a new port for built-in servers that have agents. A running agent keeps its port, so it is cut
//! off from the restart of the last server until its own, and no order of the restarts avoids that.

use k3sup_rs_cluster::layout::{Distribution, Role};
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{applies, keeps_changes};
use crate::Run;
use crate::hosts::host::HostRun;

/// Fails if a working agent would lose its servers.
pub(crate) fn check_new_port(run: &Run<'_>) -> Result<(), Failure> {
    let agents = run.hosts.iter().filter(|host| host.fleet.role == Some(Role::Agent));
    let agents: Vec<&str> =
        agents.map(HostRun::name).filter(|name| run.cluster.is_ready(name)).collect();
    let is_built_in = run.fleet.distribution == Distribution::Embedded;
    if agents.is_empty() || !is_built_in || !applies(run) || keeps_changes(run) {
        return Ok(());
    }
    let message = format!(
        "with a new `https-listen-port`, these agents reach no server until they have restarted: {}. \
         Meanwhile they may turn NotReady, and their pods then get no requests",
        agents.join(", ")
    );
    Err(Failure::new(ExitCode::Refused, message)
        .hint("nothing was changed; to accept that interruption, add --keep-changes"))
}
