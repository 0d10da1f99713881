//! Over SSH: connect, check the host's key, and log in.

mod algorithms;
mod auth;
pub(super) mod channel;
mod client;
mod dial;
mod greeting;
pub mod hops;
pub mod keys;
mod offers;
mod public;
mod signer;

use super::RemoteError;
use super::escalation::Way;
use super::session::FrameSession;
use super::shell::{Shell, enter};
use super::target::{ConnectOptions, ProgressFn, SshTarget};

/// From a login to a greeted executor.
pub(super) async fn connect(
    name: &str,
    target: &SshTarget,
    way: Way,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<FrameSession, RemoteError> {
    // The binary is hashed while the network is waited for.
    let (connection, _) =
        tokio::join!(client::login(target, options, progress), options.executor.sha256());
    enter(name, &Shell::Ssh(connection?), way, options, progress).await
}
