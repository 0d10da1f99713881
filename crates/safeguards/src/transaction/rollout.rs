//! Keeps the previous files of the nodes that have passed until their play ends, so that a setting
//! which a later node rejects is undone on all of them.
//!
//! A commit deletes only the index of those files. Without it, no other run returns to them.

use std::collections::BTreeMap;

use k3sup_rs_core::error::Failure;
use k3sup_rs_protocol::{Change, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::initial_reads::mark_host_lost;
use k3sup_rs_template::Var;

use crate::Run;
use crate::phases::repair::previous_files::{self, PreviousFiles};
use crate::phases::shared_settings::DEPENDENTS_VARIABLE;

/// A node that runs with the new files of this run.
#[derive(Debug)]
pub(super) struct Committed {
    /// The index of its host.
    index: usize,
    /// The files to which it can still return. Later plays rely on the new ones.
    previous: Option<PreviousFiles>,
}

/// Makes the new files of a verified node final, unless a later node of the play fails.
pub(super) async fn commit_files(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    let Some(host) = run.hosts.get_mut(index) else { return Ok(()) };
    match previous_files::retire(&run.context, host).await {
        Ok(previous) => run.policy.transactions.committed.push(Committed { index, previous }),
        Err(error) => mark_host_lost(&run.context, host, "Commit the new files", &error),
    }
    Ok(())
}

/// Gives a committed node its previous files and a pending restart back, so that even a killed run
/// leaves it in a state that the next one completes.
pub(super) async fn reopen(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    let committed = run.policy.transactions.committed.iter().find(|it| it.index == index);
    let Some(previous) = committed.and_then(|it| it.previous.clone()) else { return Ok(()) };
    run.lock.acquire(&run.context, &mut run.hosts).await?;
    let Some(host) = run.hosts.get_mut(index) else { return Ok(()) };
    if let Err(error) = previous.reinstate(&run.context, host).await {
        mark_host_lost(&run.context, host, "Restore the previous files", &error);
    }
    Ok(())
}

/// Notes that a node has returned to its previous files.
pub(super) fn forget(run: &mut Run<'_>, index: usize) {
    run.policy.transactions.committed.retain(|it| it.index != index);
}

/// Returns the hosts that can return to their previous files, in the order of their commits.
pub(super) fn revertible(run: &Run<'_>) -> Vec<usize> {
    let is_revertible = |it: &&Committed| it.previous.as_ref().is_some_and(|it| !it.has_release());
    run.policy.transactions.committed.iter().filter(is_revertible).map(|it| it.index).collect()
}

pub(super) fn committed_names(run: &Run<'_>) -> Vec<String> {
    run.host_names(&run.policy.transactions.committed.iter().map(|it| it.index).collect::<Vec<_>>())
}

/// Returns the paths that a rollback of the node would restore.
pub(super) fn previous_paths(run: &Run<'_>, index: usize) -> Vec<String> {
    let previous = run.hosts.get(index).and_then(|host| previous_files::of(host));
    previous.map_or_default(PreviousFiles::paths)
}

/// Returns the servers whose settings must match those of the host at `index`.
pub(super) fn dependent_servers(run: &Run<'_>, index: usize) -> Vec<usize> {
    let Some(Var::Plain(names)) = run.special_vars.get(DEPENDENTS_VARIABLE) else {
        return Vec::new();
    };
    let names = names.as_array().filter(|_| run.hosts.get(index).is_some_and(HostRun::is_server));
    let position = |name: &serde_json::Value| run.hosts.iter().position(|it| *name == it.name());
    names.into_iter().flatten().filter_map(position).collect()
}

/// Returns whether the host may have copies of files that nothing refers to.
pub(super) fn may_have_obsolete_files(run: &Run<'_>, index: usize) -> bool {
    let Some(host) = run.hosts.get(index) else { return false };
    let Some(location) = run.cluster.locations.get(host.name()) else { return false };
    let directory = host.host_state.peek(&previous_files::directory_read(&location.layout));
    !matches!(directory, Some(ReadResult::Path(None)))
        && run.policy.transactions.committed.iter().all(|it| it.index != index)
}

/// Deletes the copies that the play has kept. If that fails, the next run deletes them.
pub(crate) async fn after_play(run: &mut Run<'_>) {
    let mut directories = BTreeMap::new();
    for committed in &mut run.policy.transactions.committed {
        directories.extend(committed.previous.take().map(|it| (committed.index, it.directory())));
    }
    let context = &run.context;
    let requests = run.hosts.iter_mut().enumerate().filter_map(|(index, host)| {
        // The rollback of such a node has begun, and the next run needs the copies.
        let is_reopened = previous_files::of(host).is_some_and(|it| !it.is_empty());
        let path = directories.remove(&index).filter(|_| !is_reopened && !host.is_out)?;
        Some(async move {
            let user = host.writing_user();
            drop(
                host.apply_idempotent(context, user.as_deref(), vec![Change::Remove { path }])
                    .await,
            );
        })
    });
    context.for_all_hosts(requests).await;
}
