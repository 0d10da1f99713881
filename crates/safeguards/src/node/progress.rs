//! Tells the user what a long step is waiting for, and lets the user interrupt it.

use std::time::Duration;

use k3sup_rs_protocol::{ApiAction, ApiQuery, Change, HostError, Read, ReadResult, ServiceAction};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::execution::wait::pause;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::reconnect::ChangeOutcome;
use k3sup_rs_runner::waiter::{REPORT_INTERVAL, WaitProgress};
use k3sup_rs_ssh::RemoteError;

use super::{NodeState, node_service};

/// The time that such a step gets to end by itself after an interruption.
const INTERRUPTION_GRACE: Duration = Duration::from_secs(5);

/// Returns the subject of a change that waits on the host, and the read of what it waits for.
fn awaited_by(host: &HostRun, change: &Change) -> Option<(String, Read)> {
    match change {
        Change::Service { name, action: ServiceAction::Start | ServiceAction::Restart, .. }
            if *name == node_service(host) =>
        {
            Some((host.name().to_owned(), host.extensions.get::<NodeState>()?.ready_read.clone()?))
        }
        Change::Kubernetes { api, action: ApiAction::FinishMaintenance { node, .. } } => {
            let query = ApiQuery::WorkloadsRecovered(node.clone());
            Some((node.clone(), Read::Kubernetes { api: api.clone(), query }))
        }
        _ => None,
    }
}

/// Applies `changes`. If one of them waits for long, a second session finds out why.
pub(crate) async fn change_with_progress(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    changes: Vec<Change>,
) -> Result<ChangeOutcome, RemoteError> {
    let awaited = changes.iter().find_map(|change| awaited_by(host, change));
    let action = match changes.last() {
        Some(Change::Kubernetes { action, .. }) => Some(action),
        _ => None,
    };
    let is_drain = matches!(action, Some(ApiAction::StartMaintenance(it)) if it.drain.is_some());
    if awaited.is_none()
        && !is_drain
        && !matches!(
            action,
            Some(
                ApiAction::ProbePods { .. }
                    | ApiAction::ProbeControllers { .. }
                    | ApiAction::ProbeReplacements(_)
            )
        )
    {
        return host.change(context, user, changes).await;
    }
    let login = host.fleet.clone();
    let reports = Box::pin(async {
        if let Some((subject, read)) = awaited {
            // The loss of that session only ends the reports.
            drop(watch(context, &login, user, &subject, read).await);
        }
        std::future::pending::<()>().await;
    });
    let interruption = async {
        pause(context, Duration::MAX).await;
        tokio::time::sleep(INTERRUPTION_GRACE).await;
    };
    tokio::select! {
        biased;
        outcome = host.change(context, user, changes) => return outcome,
        () = reports => {}
        () = interruption => {}
    }
    // The host finishes the step alone. Its late reply must not be taken for that of another request.
    host.close_session(user);
    host.session(context, user).await?;
    let error = HostError::other(if is_drain {
        "the drain was interrupted; the node may stay cordoned until the command is run again"
    } else {
        "interrupted while waiting; the host continues this step"
    });
    Ok(ChangeOutcome::Results(vec![Err(error)]))
}

async fn watch(
    context: &RunContext<'_>,
    login: &FleetHost,
    user: Option<&str>,
    subject: &str,
    read: Read,
) -> Result<(), RemoteError> {
    let mut progress = WaitProgress::start();
    tokio::time::sleep(REPORT_INTERVAL).await;
    let mut session = context.connector.connect(login, user).await?;
    loop {
        let result = session.read(vec![read.clone()]).await?.pop();
        if let Some(Ok(ReadResult::Ready(Err(reason)))) = result {
            progress.report(context, subject, &reason);
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}
