//! Access to remote hosts: connections, host keys, pushing the executor, and one channel for a
//! whole play.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! This crate only carries [`k3sup_rs_protocol`] frames and is unaware of playbooks and
//! plans. [`connect`] turns a [`Target`] into a [`Session`].

mod binaries;
mod compressed_cache;
pub mod config;
mod elf;
mod escalation;
mod executor;
pub mod hostkey;
mod launch;
mod local;
mod pipe;
mod prompt;
mod push;
mod replies;
mod route;
mod session;
mod shell;
pub mod ssh;
mod target;
#[cfg(test)]
mod tests;
mod upload;
mod wildcard;

pub use binaries::Binaries;
use escalation::{LaunchMode, LaunchToken};
pub use executor::{Executor, hashes};
use futures::future::BoxFuture;
use hostkey::{HostKeyMode, HostKeys};
use k3sup_rs_lab::LabHost;
use k3sup_rs_protocol::{Change, ChangeResult, HostError, Read, ReadResult};
#[cfg(test)]
use pipe::Pipe;
pub use route::Route;
pub use ssh::tunnel::Tunnel;
pub use target::{
    Agent, Become, BecomeCommand, ConnectOptions, Connection, Family, Method, Progress, ProgressFn,
    SSH_PORT, SshTarget, Target,
};

/// An error connecting to a host or keeping the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The connection failed or was lost.
    #[error("{message}")]
    Unreachable {
        /// A description of the failure and its cause.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
    /// The host key has changed, is revoked, or is unknown and may not be recorded.
    #[error("{message}")]
    HostKey {
        /// A description of the failure, with the file, line and both fingerprints.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
    /// All authentication methods were rejected.
    #[error("{message}")]
    Authentication {
        /// A description of the methods that were tried.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
    /// Privilege escalation (such as `sudo`) was refused or requires a password.
    #[error("{message}")]
    Become {
        /// A description of the failure and its cause.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
    /// The executor could not be pushed or started, for example because of the architecture, a full
    /// disk or `noexec`.
    #[error("{message}")]
    Executor {
        /// A description of the failure and its cause.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
}

impl RemoteError {
    /// Returns whether the host answers, but no session can be opened on it.
    pub fn is_refused_login(&self) -> bool {
        !matches!(self, Self::Unreachable { .. })
    }

    /// Prefixes the message with the source of the error.
    fn with_prefix(mut self, prefix: &str) -> Self {
        let (Self::Unreachable { message, .. }
        | Self::HostKey { message, .. }
        | Self::Authentication { message, .. }
        | Self::Become { message, .. }
        | Self::Executor { message, .. }) = &mut self;
        message.insert_str(0, &format!("{prefix}: "));
        self
    }
}

/// The results of changes, and of the reads that followed them.
type ChangedAndRead = (Vec<Result<ChangeResult, HostError>>, Vec<Result<ReadResult, HostError>>);

/// An open channel to a host's executor. Only one is in use per host at a time.
pub trait Session: Send {
    /// Performs all `reads` in one round trip and returns one result per read, in order.
    fn read(
        &mut self,
        reads: Vec<Read>,
    ) -> BoxFuture<'_, Result<Vec<Result<ReadResult, HostError>>, RemoteError>>;

    /// Applies `changes` in order in one round trip, stopping at the first failure, and returns one
    /// result per attempted change. If the connection is lost, the outcome is unknown and the host
    /// must be observed again.
    fn change(
        &mut self,
        changes: Vec<Change>,
    ) -> BoxFuture<'_, Result<Vec<Result<ChangeResult, HostError>>, RemoteError>>;

    /// Applies `changes` and then performs `reads`, even after a failed change. A session that can
    /// do so sends both in one round trip.
    fn change_then_read(
        &mut self,
        changes: Vec<Change>,
        reads: Vec<Read>,
    ) -> BoxFuture<'_, Result<ChangedAndRead, RemoteError>> {
        Box::pin(async { Ok((self.change(changes).await?, self.read(reads).await?)) })
    }

    /// Ends the executor, and waits briefly until its process is gone. Dropping a session ends the
    /// executor too, but does not wait.
    fn close(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Sets the callback for the progress of files that are uploaded in parts.
    fn report_uploads(&mut self, _progress: Box<dyn Fn(Progress) + Send + Sync>) {}

    /// Returns the number of round trips so far, excluding the connection's handshakes.
    fn round_trips(&self) -> u64;
}

/// Connects to a host, pushes the executor unless the host already has this exact binary, starts it
/// and performs the handshake.
///
/// # Errors
/// Can return any kind of [`RemoteError`]. Nothing is retried.
pub async fn connect(
    target: &Target,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<Box<dyn Session>, RemoteError> {
    connect_with(target, &BecomeCommand::default(), options, progress).await
}

/// Like [`connect`], with a custom `command` for privilege escalation.
///
/// # Errors
/// Can return any kind of [`RemoteError`]. Nothing is retried.
pub async fn connect_with(
    target: &Target,
    command: &BecomeCommand,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<Box<dyn Session>, RemoteError> {
    connect_by(target, &Route::default(), command, options, progress).await
}

/// Like [`connect_with`], with the `route` to an SSH target.
///
/// # Errors
/// Can return any kind of [`RemoteError`]. Nothing is retried.
pub async fn connect_by(
    target: &Target,
    route: &Route,
    command: &BecomeCommand,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<Box<dyn Session>, RemoteError> {
    let mode = || LaunchMode::from_become(target.escalation.as_ref()).map(|it| it.using(command));
    progress(Progress::Connecting);
    let session = match &target.connection {
        Connection::Ssh(ssh) => {
            let mode = mode()?;
            ssh::connect(&target.name, ssh, route, mode, options, progress).await?
        }
        Connection::Lab(host) => {
            let access = lab_access(host.clone()).await?;
            push::copy_to_local_cache(&options.executor, &host.home()).await?;
            ssh::connect(&target.name, &access, route, LaunchMode::Direct, options, progress)
                .await?
        }
        Connection::Program(command_prefix) => {
            let mode = mode()?;
            let shell = shell::Shell::Program(command_prefix.clone());
            shell::start_executor(&target.name, &shell, mode, options, progress).await?
        }
        Connection::Local => {
            let mode = mode()?.for_local();
            let token = LaunchToken::new(None);
            let pipe = local::spawn(&options.executor, &mode, &token)?;
            launch::handshake(&target.name, pipe, &mode, &token).await?
        }
    };
    progress(Progress::Ready);
    Ok(Box::new(session))
}

/// Starts a lab host unless it is running. The lab generated its keys, so no new key needs to be
/// recorded.
async fn lab_access(host: LabHost) -> Result<SshTarget, RemoteError> {
    let started = tokio::task::spawn_blocking(move || k3sup_rs_lab::ensure_running(&host)).await;
    let access = started
        .map_err(|error| unreachable_error(error.to_string()))?
        .map_err(|error| unreachable_error(k3sup_rs_core::error::chain(&error)))?;
    let known_hosts_path = access.known_hosts;
    let host_keys = HostKeys {
        files: vec![known_hosts_path.clone()],
        learn_into: Some(known_hosts_path),
        share_in: None,
        hashed: false,
        mode: HostKeyMode::Yes,
    };
    Ok(SshTarget {
        port: access.address.port(),
        keys: vec![access.key],
        identities_only: true,
        host_keys: Some(host_keys),
        ..SshTarget::new(access.address.ip().to_string(), access.user)
    })
}

fn unreachable_error(message: String) -> RemoteError {
    RemoteError::Unreachable { message, hint: None }
}
