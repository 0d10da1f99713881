//! Changes of the settings that must match on all K3s servers, if only one server has the store.
//!
//! The other servers exit while that server restarts, and start again only if they have its new values.

use std::collections::BTreeSet;
use std::sync::Arc;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_template::Var;

use crate::Run;

pub(crate) const DEPENDENTS_VARIABLE: &str = "k3sup_dependent_servers";

/// Lists in [`DEPENDENTS_VARIABLE`] those of the `changing` servers that need their files first.
///
/// # Errors
/// Refuses a limit that leaves such a server with the old values.
pub(crate) fn plan(run: &mut Run<'_>, changing: &BTreeSet<String>) -> Result<(), Failure> {
    let servers = run.hosts.iter().filter(|host| host.is_server());
    let (stores, others): (Vec<_>, Vec<_>) =
        servers.partition(|host| run.cluster.components(host.name()).store);
    let [store] = stores.as_slice() else { return Ok(()) };
    if !changing.contains(store.name()) {
        return Ok(());
    }
    if let Some(excluded) = others.iter().find(|host| host.observe_only) {
        let message = format!(
            "{} would not start again: a setting changes that must match on all servers, and it \
             exits when {}, the only etcd server, restarts",
            excluded.name(),
            store.name()
        );
        let remedy = Remedy::manual("include all servers in --limit").then_again();
        return Err(Problem::new(message, remedy).nothing_changed().into());
    }
    let names = others.iter().map(|host| host.name()).filter(|name| changing.contains(*name));
    let hosts = Var::Plain(names.collect());
    Arc::make_mut(&mut run.special_vars).insert(DEPENDENTS_VARIABLE.to_owned(), hosts);
    Ok(())
}
