//! The SSH transport: connects, verifies the host key and logs in.

mod algorithms;
mod auth;
pub(super) mod channel;
mod client;
mod dial;
mod greeting;
pub mod hops;
pub mod keys;
mod offers;
pub(crate) mod proxy;
mod public;
mod quick_ack;
mod signer;
pub(crate) mod source;
pub(crate) mod tunnel;

use super::escalation::LaunchMode;
use super::session::FrameSession;
use super::shell::{Shell, start_executor};
use super::target::{ConnectOptions, ProgressFn, SshTarget};
use super::{RemoteError, Route};

/// Logs in, starts the executor and performs the handshake.
pub(super) async fn connect(
    name: &str,
    target: &SshTarget,
    route: &Route,
    mode: LaunchMode,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<FrameSession, RemoteError> {
    // Hash the binary while waiting for the network.
    let (connection, _) = tokio::join!(
        Box::pin(client::login(target, route, options, progress)),
        options.executor.sha256()
    );
    start_executor(name, &Shell::Ssh(connection?), mode, options, progress).await
}
