//! Saves the state that a restore is about to replace.

use k3sup_rs_cluster::snapshots::SAFETY_BASE;
use k3sup_rs_core::error::Failure;

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::client::ClientResult;
use crate::step_journal::StepJournal;

/// Takes a snapshot of the current state, if that is still possible, and returns its name. The old
/// data is kept aside in any case.
pub(super) async fn take(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    journal: &mut StepJournal,
) -> Result<Option<String>, Failure> {
    let saved = save(job, servers).await;
    let text = match &saved {
        None => "the cluster is not serving, so no safety snapshot was taken; the old data that \
             is kept aside preserves the current state"
            .to_owned(),
        Some(Ok((server, name))) => {
            let text = format!("a safety snapshot of the current state is on {server}: {name}");
            journal.record_step(server, "take a safety snapshot", Ok(Some(text.clone())));
            text
        }
        Some(Err(error)) => {
            journal.record_failure("all", "take a safety snapshot", error.to_string());
            format!(
                "cannot take a safety snapshot ({error}); the old data that is kept aside \
                     preserves the current state"
            )
        }
    };
    job.report_notice("safety", &text)?;
    Ok(saved.and_then(Result::ok).map(|(_, name)| name))
}

/// Returns whether a server lists an intact snapshot called `name`.
pub(super) async fn exists(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    name: &str,
) -> bool {
    for server in &mut servers.connected {
        let (dir, metadata) = (job.snapshot_dir(server), server.snapshot_metadata_dir());
        let views = server.client.list_snapshots(dir, metadata).await.unwrap_or_default();
        if views.iter().any(|it| it.name == name && it.problem.is_none()) {
            return true;
        }
    }
    false
}

/// Saves a snapshot on a serving server and returns the names of both, or `None` if no server is
/// serving.
///
/// # Errors
/// Fails with the server's error if the snapshot cannot be saved.
async fn save(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Option<ClientResult<(String, String)>> {
    let server = servers.serving().min_by_key(|server| !job.distribution.runs_store(server))?;
    let name = server.name.clone();
    let request = job.distribution.save_snapshot_request(&server.location, SAFETY_BASE);
    Some(server.client.save_snapshot(request).await.map(|snapshot| {
        if let Some(warning) = snapshot.warning {
            job.context.warning(&format!("warning: {name}: {warning}"));
        }
        (name, snapshot.name)
    }))
}
