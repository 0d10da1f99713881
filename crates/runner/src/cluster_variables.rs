//! Completes the cluster variables whose templates need the hosts' facts.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_ansible::inventory::variables::complete;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::report;
use k3sup_rs_distribution::RunState as _;

use crate::Run;

/// Validates and normalizes these variables on each host whose facts are known, and locates the
/// nodes again, because their addresses may be among them.
pub(crate) fn complete_cluster_variables(run: &mut Run<'_>) -> Result<(), Failure> {
    let (mut layers, mut errors, mut warnings) = (BTreeMap::new(), Vec::new(), Vec::new());
    for (host, vars) in run.hosts_with_vars().into_iter().filter(|(host, _)| host.facts.is_some()) {
        match complete(&run.context.engine, &vars) {
            Ok(completion) => {
                warnings.extend(completion.warnings);
                if !completion.vars.is_empty() {
                    layers.insert(host.name.to_owned(), Arc::new(completion.vars));
                }
            }
            Err(diagnostics) => errors.extend(diagnostics),
        }
    }
    for line in report(&warnings).lines() {
        run.context.warn(line.to_owned());
    }
    if !errors.is_empty() {
        return Err(Failure::new(ExitCode::BadInput, report(&errors)).hint("nothing was changed"));
    }
    if layers.is_empty() {
        return Ok(());
    }
    let running = run.hosts.iter_mut().map(|host| &mut host.fleet);
    for host in run.fleet.hosts.iter_mut().chain(running) {
        if let Some(layer) = layers.get(&host.name) {
            host.vars.push(Arc::clone(layer));
        }
    }
    run.cluster.locate_nodes(&run.context.engine, &run.fleet, &run.hosts);
    Ok(())
}
