//! Tells the user what a long step is waiting for.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use k3sup_rs_cluster::protocol::{ApiAction, ApiQuery, Change, Read, ReadResult, ServiceAction};
use k3sup_rs_ssh::RemoteError;

use super::wait::node_service;
use crate::context::RunContext;
use crate::hosts::fleet::FleetHost;
use crate::hosts::host::HostRun;
use crate::hosts::reconnect::ChangeOutcome;

/// The time before the first report, and the least time between two.
const INTERVAL: Duration = Duration::from_secs(10);

/// Reports the unmet condition of a wait whenever it changes.
pub(super) struct WaitProgress {
    reported_at: Instant,
    reason: String,
}

impl WaitProgress {
    pub(super) fn start() -> Self {
        Self { reported_at: Instant::now(), reason: String::new() }
    }

    pub(super) fn report(&mut self, context: &RunContext<'_>, host: &str, reason: &str) {
        if self.reported_at.elapsed() >= INTERVAL && self.reason != reason {
            *self = Self { reason: reason.to_owned(), ..Self::start() };
            context.sinks.lock().report.waiting(host, &context.masker.mask(reason));
        }
    }
}

/// Returns the subject of a change that waits on the host, and the read of what it waits for.
fn awaited_by(host: &HostRun, change: &Change) -> Option<(String, Read)> {
    match change {
        Change::Service { name, action: ServiceAction::Start | ServiceAction::Restart, .. }
            if *name == node_service(host) =>
        {
            Some((host.name().to_owned(), host.ready_read.clone()?))
        }
        Change::Kubernetes { api, action: ApiAction::FinishMaintenance { node, .. } } => {
            let query = ApiQuery::WorkloadsRecovered(node.clone());
            Some((node.clone(), Read::Kubernetes { api: api.clone(), query }))
        }
        _ => None,
    }
}

/// Applies `changes`. If one of them waits for long, a second session finds out why.
pub(super) async fn change_with_progress(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    changes: Vec<Change>,
) -> Result<ChangeOutcome, RemoteError> {
    let Some((subject, read)) = changes.iter().find_map(|change| awaited_by(host, change)) else {
        return host.change(context, user, changes).await;
    };
    let login = host.fleet.clone();
    let change = pin!(host.change(context, user, changes));
    match select(change, Box::pin(watch(context, &login, user, &subject, read))).await {
        Either::Left((outcome, _)) => outcome,
        // The loss of that session only ends the reports.
        Either::Right((_, change)) => change.await,
    }
}

async fn watch(
    context: &RunContext<'_>,
    login: &FleetHost,
    user: Option<&str>,
    subject: &str,
    read: Read,
) -> Result<(), RemoteError> {
    let mut progress = WaitProgress::start();
    tokio::time::sleep(INTERVAL).await;
    let mut session = context.connector.connect(login, user).await?;
    loop {
        let result = session.read(vec![read.clone()]).await?.pop();
        if let Some(Ok(ReadResult::Ready(Err(reason)))) = result {
            progress.report(context, subject, &reason);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
