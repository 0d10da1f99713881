//! Sends the changes of a task, after those that save the files which it replaces and prepare a start of K3s.

use k3sup_rs_protocol::{Change, ChangeResult, HostError, HostErrorKind, ServiceAction};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hooks::TaskRequest;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::reconnect::ChangeOutcome;
use k3sup_rs_ssh::RemoteError;

use super::progress::change_with_progress;
use super::{kubelet_copies, node_service};
use crate::phases::repair::previous_files;

/// Sends `request`. With `retries_start`, a node whose start fails gets a second one: the service
/// manager reports the first crash, which may be an accident.
pub(super) async fn send(
    context: &RunContext<'_>,
    host: &mut HostRun,
    request: TaskRequest<'_>,
    retries_start: bool,
) -> Result<(usize, ChangeOutcome), RemoteError> {
    let (user, step, service) = (request.user, request.step, node_service(host));
    let start = retries_start.then(|| start_of(&service, &request.changes)).flatten();
    let (offset, outcome) = send_once(context, host, request).await?;
    let ChangeOutcome::Results(mut results) = outcome else { return Ok((offset, outcome)) };
    if let Some((_, changes)) = start.filter(|(index, _)| has_failed_at(offset + index, &results)) {
        let rest = TaskRequest { user, step, notify: &[], markers: Vec::new(), changes };
        let (skipped, outcome) = send_once(context, host, rest).await?;
        let ChangeOutcome::Results(rest) = outcome else { return Ok((offset, outcome)) };
        if rest.get(skipped).is_some_and(Result::is_ok) {
            let name = host.name();
            context.warn(format!(
                "{name}: the node started at the second attempt; `k3sup-rs logs {name}` shows why"
            ));
            results.pop();
            results.extend(rest.into_iter().skip(skipped));
        }
    }
    Ok((offset, ChangeOutcome::Results(results)))
}

/// If one of `changes` starts `service`, returns the index of its result, and the changes from there on.
fn start_of(service: &str, changes: &[Change]) -> Option<(usize, Vec<Change>)> {
    let starts = |change: &Change| matches!(change, Change::Service { name, action: ServiceAction::Start | ServiceAction::Restart, .. } if name == service);
    let (before, rest) = changes.split_at(changes.iter().position(starts)?);
    // A condition that holds has no result.
    let index = before.iter().filter(|change| !matches!(change, Change::Require(_))).count();
    Some((index, rest.to_vec()))
}

fn has_failed_at(index: usize, results: &[Result<ChangeResult, HostError>]) -> bool {
    matches!(results.get(index..), Some([Err(error)]) if error.kind == HostErrorKind::Service)
}

async fn send_once(
    context: &RunContext<'_>,
    host: &mut HostRun,
    TaskRequest { user, step, notify, markers: mut request, changes }: TaskRequest<'_>,
) -> Result<(usize, ChangeOutcome), RemoteError> {
    request.extend(previous_files::save_before(context, host, user, notify, &changes).await?);
    let precedes_start = step.task.module.name == "reboot"
        || notify.iter().any(|handler| handler == previous_files::RESTART);
    request
        .extend(kubelet_copies::move_aside(context, host, user, &changes, precedes_start).await?);
    let offset = request.len();
    request.extend(changes);
    let outcome = Box::pin(change_with_progress(context, host, user, request)).await?;
    if !matches!(&outcome, ChangeOutcome::Results(all) if all.iter().all(Result::is_ok)) {
        previous_files::reload(context, host, user).await?;
    }
    Ok((offset, outcome))
}
