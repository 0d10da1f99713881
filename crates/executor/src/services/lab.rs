//! Controls services on a lab host (a host simulated by `k3sup-rs lab`) through the socket of its
//! supervisor, which takes the place of systemd. `root` is the lab host's directory.

use std::io;
use std::path::Path;
use std::time::Duration;

use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{HostError, HostErrorKind, ServiceAction, ServiceFacts};

use super::QUERY_TIMEOUT_MS;
use crate::lab::{Request, Response, call};

pub(super) async fn facts(root: &Path, name: &str) -> HostResult<ServiceFacts> {
    let request = Request::Status { name: name.to_owned() };
    let response = call_supervisor(root, request, QUERY_TIMEOUT_MS)
        .await
        .map_err(|error| HostError::io("query the supervisor for service", name, &error))?;
    Ok(response.service.unwrap_or_default())
}

pub(super) async fn apply_action(
    root: &Path,
    name: &str,
    action: ServiceAction,
    timeout_ms: u64,
) -> HostResult<()> {
    let action_name = action.verb();
    let name = name.to_owned();
    let log = root.join(format!("var/log/{name}.log"));
    let message = |reason: &str| format!("cannot {action_name} service {name}: {reason}");
    let request = match action {
        ServiceAction::Start => Request::Start { name: name.clone() },
        ServiceAction::Stop => Request::Stop { name: name.clone() },
        ServiceAction::Restart => Request::Restart { name: name.clone() },
        ServiceAction::Enable => Request::Enable { name: name.clone() },
        ServiceAction::Disable => Request::Disable { name: name.clone() },
        ServiceAction::Reload => Request::ReloadService { name: name.clone() },
    };
    let log_hint = format!("see the service's log at {}", log.display());
    match call_supervisor(root, request, timeout_ms).await {
        Ok(Response { error: None, .. }) => Ok(()),
        Ok(Response { error: Some(reason), .. }) => {
            Err(HostError::new(HostErrorKind::Service, message(&reason)).hint(log_hint))
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(HostError::new(HostErrorKind::Timeout, message("timed out")).hint(log_hint))
        }
        Err(error) => {
            Err(HostError::new(HostErrorKind::Service, message(&error.to_string())).hint(log_hint))
        }
    }
}

async fn call_supervisor(root: &Path, request: Request, timeout_ms: u64) -> io::Result<Response> {
    let root = root.to_owned();
    let limit = Duration::from_millis(timeout_ms);
    tokio::task::spawn_blocking(move || call(&root, &request, limit))
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)))
}
