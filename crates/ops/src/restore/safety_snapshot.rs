//! Saves the state that a restore is about to replace.

use k3sup_rs_cluster::snapshots::SAFETY_BASE;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::job::RestoreJob;
use super::servers::RestoreServers;
use crate::operation::ActiveOperation;
use crate::snapshot::NewSnapshot;

/// A snapshot of the present state, if it can still be taken. The old data is kept aside in any case.
pub(super) async fn take(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
    work: &mut ActiveOperation,
) -> Result<(), Failure> {
    let text = match save(job, servers).await {
        None => "the cluster does not serve: no snapshot of its present state, the old data that \
                     is kept aside is that state"
            .to_owned(),
        Some(Ok(server)) => {
            let text = format!("a snapshot of the present state is on {server}");
            work.note(&server, "save what goes", Ok(Some(text.clone())));
            format!("{text}: {SAFETY_BASE}-{server}-…")
        }
        Some(Err(failure)) => {
            work.note("all", "save what goes", Err(failure.message.clone()));
            format!(
                "no snapshot of the present state ({}): the old data that is kept aside is that state",
                failure.message
            )
        }
    };
    job.notice("safety", &text)
}

/// Takes a snapshot of the state that goes, if a server serves; says where. `None`: none does.
///
/// # Errors
/// It failed: the server's own words.
async fn save(
    job: &RestoreJob<'_>,
    servers: &mut RestoreServers<'_>,
) -> Option<Result<String, Failure>> {
    let server = servers.serving()?;
    let name = server.name.clone();
    let answers =
        server.change(job.distribution.save_snapshot_request(&server.place, SAFETY_BASE)).await;
    Some(answers.and_then(|mut answers| {
        let saved = NewSnapshot::from_answer(answers.pop())
            .map_err(|why| Failure::new(ExitCode::HostFailed, format!("{name}: {why}")))?;
        if let Some(warning) = saved.warning {
            job.context.warning(&format!("warning: {name}: {warning}"));
        }
        Ok(name)
    }))
}
