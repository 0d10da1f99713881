//! Saves the state that a restore is about to replace.

use k3sup_rs_cluster::snapshots::SAFETY_BASE;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::operation::ActiveOperation;
use crate::snapshot::NewSnapshot;

/// Takes a snapshot of the current state, if that is still possible. The old data is kept aside in
/// any case.
pub(super) async fn take(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    work: &mut ActiveOperation,
) -> Result<(), Failure> {
    let text = match save(job, servers).await {
        None => "the cluster is not serving, so no safety snapshot was taken; the old data that \
             is kept aside preserves the current state"
            .to_owned(),
        Some(Ok(server)) => {
            let text = format!("a safety snapshot of the current state is on {server}");
            work.record_step(&server, "take a safety snapshot", Ok(Some(text.clone())));
            format!("{text}: {SAFETY_BASE}-{server}-…")
        }
        Some(Err(failure)) => {
            work.record_step("all", "take a safety snapshot", Err(failure.message.clone()));
            format!(
                "cannot take a safety snapshot ({}); the old data that is kept aside \
                     preserves the current state",
                failure.message
            )
        }
    };
    job.notice("safety", &text)
}

/// Saves a snapshot on a serving server and returns that server's name, or `None` if no server is
/// serving.
///
/// # Errors
/// Fails with the server's error if the snapshot cannot be saved.
async fn save(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Option<Result<String, Failure>> {
    let server = servers.serving()?;
    let name = server.name.clone();
    let answers =
        server.change(job.distribution.save_snapshot_request(&server.location, SAFETY_BASE)).await;
    Some(answers.and_then(|mut answers| {
        let saved = NewSnapshot::from_answer(answers.pop())
            .map_err(|why| Failure::new(ExitCode::HostFailed, format!("{name}: {why}")))?;
        if let Some(warning) = saved.warning {
            job.context.warning(&format!("warning: {name}: {warning}"));
        }
        Ok(name)
    }))
}
