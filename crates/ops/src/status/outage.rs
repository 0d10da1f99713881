//! Explains why servers do not respond: a full store, a crash, a restart, or stopped services.

use std::time::Duration;

use futures::future::join_all;
use k3sup_rs_cluster::k3s::log::{failure_message, is_store_full};
use k3sup_rs_cluster::logs::mask_credentials;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::{Host, Inventory};
use k3sup_rs_runner::reach::InventoryConnector;

use crate::client::{ClientError, ClientResult, ErrorCause};
use crate::server::{ServerSession, no_server_answers};
use crate::{Context, distribution};

/// The time that the status of a running cluster waits for the cause of a silent member.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of a server whose node does not respond.
#[derive(Debug, PartialEq, Eq)]
enum ServerState {
    Stopped,
    /// The service runs or starts, and has logged no failure.
    Starting,
    /// The service is restarted after it failed with this message.
    Restarting(String),
    StoreFull,
}

/// Adds the state of each reached server's service, and advice, to the error that no server
/// responds.
pub(crate) async fn explain(
    context: &Context,
    errors: &[ClientError],
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Failure {
    // A second attempt at the other hosts would double a timeout, or repeat a refused password.
    let was_reached = |host: &&Host| {
        errors.iter().any(|error| {
            error.host == host.name && matches!(error.cause, ErrorCause::NodeUnresponsive)
        })
    };
    let states = inventory.servers().filter(was_reached).map(|host| async move {
        Some((host.name.as_str(), read_server_state(inventory, connector, host).await.ok()?))
    });
    let states: Vec<_> = join_all(states).await.into_iter().flatten().collect();
    with_states(errors, &states, &super::inventory_flag(context))
}

/// Returns a line that says why the member on `host` does not answer the other servers.
pub(super) async fn explain_member(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> String {
    let state = tokio::time::timeout(CAUSE_TIMEOUT, read_server_state(inventory, connector, host));
    let cause = match state.await {
        Err(_) => format!("its host did not respond within {} s", CAUSE_TIMEOUT.as_secs()),
        Ok(Err(error)) => error.cause.to_string(),
        Ok(Ok(ServerState::Stopped)) => "its service is not running".to_owned(),
        Ok(Ok(ServerState::Starting)) => {
            "its service runs, but is starting, hung or cut off from the other servers".to_owned()
        }
        Ok(Ok(ServerState::Restarting(reason))) => {
            format!("its service last failed with: {reason}")
        }
        Ok(Ok(ServerState::StoreFull)) => "its store has reached its quota".to_owned(),
    };
    format!("{}: {cause}", host.name)
}

async fn read_server_state(
    inventory: &Inventory,
    connector: &InventoryConnector,
    host: &Host,
) -> ClientResult<ServerState> {
    let mut server = ServerSession::open(inventory, connector, host).await?;
    if !server.is_running().await? {
        return Ok(ServerState::Stopped);
    }
    let service = server.location.layout.service.clone();
    let request = distribution::select(inventory.distribution).log_request(service);
    // The log only refines the answer, so a failure to read it is not reported.
    let Ok(log) = server.client.node_log(request).await else {
        return Ok(ServerState::Starting);
    };
    if is_store_full(&log) {
        return Ok(ServerState::StoreFull);
    }
    let restarting = |message: &str| ServerState::Restarting(mask_credentials(message));
    Ok(failure_message(&log).map_or(ServerState::Starting, restarting))
}

fn with_states(errors: &[ClientError], states: &[(&str, ServerState)], flags: &str) -> Failure {
    let explain_line = |error: &ClientError| match states
        .iter()
        .find(|(name, _)| *name == error.host)
    {
        None => error.to_string(),
        Some((_, ServerState::Stopped)) => format!("{error}: its service is not running"),
        Some((_, ServerState::Starting)) => format!("{error} yet, but its service runs"),
        Some((_, ServerState::Restarting(reason))) => {
            format!("{error}: it is restarting after: {reason}")
        }
        Some((_, ServerState::StoreFull)) => {
            format!(
                "{error}: the store has reached its quota (`database space exceeded` in its log)"
            )
        }
    };
    let causes: Vec<_> =
        errors.iter().map(|error| error.cause.to_failure(explain_line(error))).collect();
    let mut failure = no_server_answers(&causes);
    let any_state =
        |predicate: fn(&ServerState) -> bool| states.iter().any(|(_, state)| predicate(state));
    if any_state(|state| *state == ServerState::StoreFull) {
        return failure.hint(super::defrag_hint(flags));
    }
    let is_starting =
        any_state(|state| matches!(state, ServerState::Starting | ServerState::Restarting(_)));
    if is_starting {
        failure = failure.hint(format!(
            "startup can take a minute or two: try again; if this persists, run k3sup-rs \
                 doctor {flags}"
        ));
    }
    let is_stopped = any_state(|state| *state == ServerState::Stopped);
    // A refused login says nothing about the cluster.
    let is_known = !errors.iter().all(|error| error.cause.is_refused_login());
    if is_stopped || (is_known && !is_starting) {
        failure = failure.hint(format!("start the cluster: k3sup-rs up {flags}"));
    }
    if is_stopped {
        let start = "to start it without applying the inventory, as after `stop`";
        failure = failure.hint(format!("{start}: k3sup-rs start {flags}"));
    }
    failure
}

#[cfg(test)]
mod tests {
    use k3sup_rs_ssh::RemoteError;

    use super::*;

    #[test]
    fn up_is_not_suggested_after_a_refused_login() {
        let refusal = RemoteError::Authentication { message: "refused".to_owned(), hint: None };
        let error = ClientError { host: "s1".to_owned(), cause: ErrorCause::Connection(refusal) };
        assert!(with_states(&[error], &[], "-i inv").hints.is_empty());
    }

    #[test]
    fn up_is_suggested_only_if_something_must_be_started() {
        let text = |first| {
            let timeout = RemoteError::Unreachable { message: "timed out".to_owned(), hint: None };
            let errors =
                [("s1", ErrorCause::NodeUnresponsive), ("s2", ErrorCause::Connection(timeout))]
                    .map(|(host, cause)| ClientError { host: host.to_owned(), cause });
            with_states(&errors, &[("s1", first)], "-i inv").to_string()
        };
        assert!(text(ServerState::Stopped).contains("k3sup-rs up -i inv"));
        let restarting = text(ServerState::Restarting("leaderelection lost".to_owned()));
        assert!(restarting.contains("is restarting after: leaderelection lost\ns2: timed out"));
        for text in [restarting, text(ServerState::Starting)] {
            assert!(text.contains("try again") && !text.contains("k3sup-rs up"), "{text}");
        }
        let full = text(ServerState::StoreFull);
        assert!(full.contains("quota") && full.contains("k3sup-rs defrag -i inv"), "{full}");
    }
}
