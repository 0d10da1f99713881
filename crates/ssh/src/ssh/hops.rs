//! Manages jump hosts. Each one is logged into once for all hosts behind it, and its key is
//! verified under its own name.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::channel::Connection;
use super::client;
use crate::target::{ConnectOptions, Progress, ProgressFn, SshTarget};
use crate::{RemoteError, Route};

/// The jump hosts of a run.
#[derive(Default)]
pub struct Hops {
    /// Keyed by the jump host's complete connection settings.
    open: Mutex<HashMap<String, Arc<tokio::sync::Mutex<JumpHostState>>>>,
}

#[derive(Default)]
enum JumpHostState {
    #[default]
    Untried,
    Open(Connection),
    Failed(Instant, RemoteError),
}

impl fmt::Debug for Hops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hops").finish_non_exhaustive()
    }
}

impl Hops {
    /// Returns a connection to `hop`, reusing an open one. A caller that waits for another caller's
    /// attempt shares its result.
    pub(super) async fn connection(
        &self,
        hop: &SshTarget,
        route: &Route,
        options: &ConnectOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Connection, RemoteError> {
        let requested_at = Instant::now();
        let slot = Arc::clone(self.open.lock().entry(format!("{hop:?} {route:?}")).or_default());
        let mut slot = slot.lock().await;
        match &*slot {
            JumpHostState::Open(connection) if !connection.handle.is_closed() => {
                return Ok(connection.clone());
            }
            JumpHostState::Failed(failed_at, error) if *failed_at >= requested_at => {
                return Err(error.clone());
            }
            _ => {}
        }
        let name = format!("jump host {}", hop.address);
        let forward_progress = |event: Progress| match event {
            Progress::Learned { fingerprint } => {
                progress(Progress::Warning(format!(
                    "{name}: recorded its host key: {fingerprint}"
                )));
            }
            Progress::Warning(event) => progress(Progress::Warning(format!("{name}: {event}"))),
            _ => {}
        };
        match Box::pin(client::login(hop, route, options, &forward_progress)).await {
            Ok(connection) => {
                *slot = JumpHostState::Open(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                let error = error.with_prefix(&name);
                *slot = JumpHostState::Failed(Instant::now(), error.clone());
                Err(error)
            }
        }
    }
}
