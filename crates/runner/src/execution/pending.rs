//! Makes pending handlers survive a run that dies. Each one is a marker file on the host, created
//! in the same request as the change that notified it and removed once the handler has run.

use std::collections::BTreeSet;
use std::sync::Arc;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_protocol::{Change, FileContent};
use k3sup_rs_ssh::RemoteError;
use sha2::{Digest, Sha256};

use crate::context::RunContext;
use crate::hosts::host::HostRun;

fn marker_path(host: &HostRun, name: &str) -> String {
    format!("{}/{}", host.run_files.directory, marker_file_name(host, name))
}

/// Converts a handler's name to a file name, replacing everything but letters and digits with `_`.
/// A suffix identifies the play, because other playbooks may have handlers with the same name.
fn marker_file_name(host: &HostRun, name: &str) -> String {
    let sanitized: String = name
        .chars()
        .map(|character| if character.is_ascii_alphanumeric() { character } else { '_' })
        .collect();
    match host.play.as_deref() {
        Some(play) => {
            let play_hash = hex::encode(Sha256::digest(format!("{play}\0{name}")));
            format!(
                "{}-{}",
                sanitized.get(..64).unwrap_or(&sanitized),
                play_hash.get(..16).unwrap_or_default()
            )
        }
        None => sanitized,
    }
}

/// Returns the changes that create missing markers for the handlers `names`, or all of them if
/// `recreate` is set because their state is unknown. The changes are meant for the request of
/// `user`. Markers that belong to another user are created immediately instead.
pub async fn mark_pending(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    names: &[String],
    recreate: bool,
) -> Result<Vec<Change>, RemoteError> {
    let changes = marker_changes(host, names, recreate);
    let writer = host.writing_user();
    if changes.is_empty() || writer.as_deref() == user {
        return Ok(changes);
    }
    let responses = host.apply_idempotent(context, writer.as_deref(), changes).await?;
    if let Some(error) = responses.into_iter().find_map(Result::err) {
        context.warn(format!(
            "{}: cannot create the marker for a pending handler: {error}",
            host.name()
        ));
    }
    Ok(Vec::new())
}

/// Records that the markers for the handlers `names` have been sent.
pub(super) fn record_markers(host: &mut HostRun, names: &[String]) {
    if host.run_files.has_paths() {
        host.pending_handlers.extend(names.iter().cloned());
    }
}

/// Like [`mark_pending`], for a request of the user who writes the markers.
pub(super) fn marker_changes(host: &mut HostRun, names: &[String], recreate: bool) -> Vec<Change> {
    let mut changes = Vec::new();
    if !host.run_files.has_paths() {
        return changes;
    }
    for name in names {
        if host.pending_handlers.contains(name) && !recreate {
            continue;
        }
        let directory = host.run_files.directory.clone();
        if changes.is_empty() && (host.pending_handlers.is_empty() || recreate) {
            changes.push(Change::MakeDirectory {
                path: directory,
                mode: 0o700,
                owner: None,
                group: None,
            });
        }
        changes.push(Change::PutFile {
            path: marker_path(host, name),
            content: FileContent::Bytes(bytes::Bytes::new()),
            mode: 0o600,
            owner: None,
            group: None,
            backup: false,
            validate: Vec::new(),
        });
        host.pending_handlers.insert(name.clone());
    }
    changes
}

/// Notifies the handlers that an earlier run left pending. Called when a play loads them.
pub(crate) fn restore_pending<'a>(
    host: &mut HostRun,
    handlers: impl Iterator<Item = &'a Arc<TaskStep>>,
) {
    if host.run_files.markers.is_empty() {
        return;
    }
    let handler_names = handlers.flat_map(|step| {
        let name = &step.task.name;
        let roles = step.role().into_iter().flat_map(|role| [&role.name, &role.full_name]);
        let full_names: BTreeSet<_> = roles.map(|role| format!("{role} : {name}")).collect();
        std::iter::once(name.clone()).chain(full_names).chain(step.task.listen.iter().cloned())
    });
    for name in handler_names {
        if host.run_files.markers.contains(&marker_file_name(host, &name)) {
            host.notified.push(name.clone());
            host.pending_handlers.insert(name);
        }
    }
}

/// Removes the markers after the handlers have run.
pub async fn clear_markers(
    context: &RunContext<'_>,
    host: &mut HostRun,
) -> Result<(), RemoteError> {
    let names = std::mem::take(&mut host.pending_handlers);
    let removed_markers: Vec<String> =
        names.iter().map(|name| marker_file_name(host, name)).collect();
    host.run_files.markers.retain(|mark| !removed_markers.contains(mark));
    let changes: Vec<Change> =
        names.iter().map(|name| Change::Remove { path: marker_path(host, name) }).collect();
    if changes.is_empty() || context.options.check {
        return Ok(());
    }
    let user = host.writing_user();
    let responses = host.apply_idempotent(context, user.as_deref(), changes).await?;
    if let Some(error) = responses.into_iter().find_map(Result::err) {
        context.warn(format!(
            "{}: cannot remove the marker for a pending handler: {error}",
            host.name()
        ));
    }
    Ok(())
}
