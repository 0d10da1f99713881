//! Saves the state that a restore is about to replace.

use k3sup_rs_cluster::restore::RestoreIntent;
use k3sup_rs_cluster::snapshots::{SAFETY_BASE, is_safety_snapshot};
use k3sup_rs_core::error::Failure;

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::client::ClientResult;
use crate::step_journal::StepJournal;

/// Takes a snapshot of the current state, if that is still possible. The old data is kept aside in
/// any case.
pub(super) async fn take(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    journal: &mut StepJournal,
) -> Result<(), Failure> {
    let text = match save(job, servers).await {
        None => "the cluster is not serving, so no safety snapshot was taken; the old data that \
             is kept aside preserves the current state"
            .to_owned(),
        Some(Ok(server)) => {
            let text = format!("a safety snapshot of the current state is on {server}");
            journal.record_step(&server, "take a safety snapshot", Ok(Some(text.clone())));
            format!("{text}: {SAFETY_BASE}-{server}-…")
        }
        Some(Err(error)) => {
            journal.record_failure("all", "take a safety snapshot", error.to_string());
            format!(
                "cannot take a safety snapshot ({error}); the old data that is kept aside \
                     preserves the current state"
            )
        }
    };
    job.report_notice("safety", &text)
}

/// Returns the name of the snapshot that `restore` has taken, if a server still has it.
pub(super) async fn find(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    restore: &RestoreIntent,
) -> Result<Option<String>, Failure> {
    let started_at = restore.id.split('-').next().and_then(|stamp| stamp.parse().ok());
    let Some(started_at) = started_at else { return Ok(None) };
    let mut views = Vec::new();
    for server in servers.participants(restore) {
        let (dir, metadata) = (job.snapshot_dir(server), server.snapshot_metadata_dir());
        views.extend(server.client.list_snapshots(dir, metadata).await?);
    }
    views.retain(|it| {
        is_safety_snapshot(&it.name) && it.problem.is_none() && it.created_unix_s >= started_at
    });
    Ok(views.into_iter().min_by_key(|it| it.created_unix_s).map(|it| it.name))
}

/// Saves a snapshot on a serving server and returns that server's name, or `None` if no server is
/// serving.
///
/// # Errors
/// Fails with the server's error if the snapshot cannot be saved.
async fn save(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Option<ClientResult<String>> {
    let server = servers.serving().min_by_key(|server| !job.distribution.runs_store(server))?;
    let name = server.name.clone();
    let request = job.distribution.save_snapshot_request(&server.location, SAFETY_BASE);
    Some(server.client.save_snapshot(request).await.map(|snapshot| {
        if let Some(warning) = snapshot.warning {
            job.context.warning(&format!("warning: {name}: {warning}"));
        }
        name
    }))
}
