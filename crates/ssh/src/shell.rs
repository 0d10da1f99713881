//! Starts the executor through a host's shell, pushing it first unless the host has this exact
//! binary.

use std::sync::Arc;
use std::time::Duration;

use super::escalation::{LaunchMode, LaunchToken};
use super::launch::{LaunchOutcome, try_handshake};
use super::pipe::Pipe;
use super::session::FrameSession;
use super::ssh::channel::Connection;
use super::target::{ConnectOptions, ProgressFn};
use super::{Progress, RemoteError, local, push};

/// A means of running command lines on a host.
pub(super) enum Shell {
    /// The login shell of an SSH connection.
    Ssh(Connection),
    /// A shell reached through this command prefix, which runs on the control node.
    Program(Vec<String>),
}

impl Shell {
    /// Starts a command line, on a terminal if one is requested and available.
    pub(super) async fn run(&self, line: &str, terminal: bool) -> Result<Pipe, RemoteError> {
        match self {
            Self::Ssh(connection) => connection.run(line, terminal).await,
            Self::Program(command_prefix) => local::run(
                &[command_prefix, &["/bin/sh", "-c", line].map(str::to_owned)[..]].concat(),
            ),
        }
    }

    /// Announces that another command follows the running one.
    pub(super) fn prepare_next_command(&self) {
        if let Self::Ssh(connection) = self {
            connection.prepare_next_channel();
        }
    }

    /// Waits until the SSH server has processed everything that was sent to it.
    pub(super) async fn wait_for_server(&self) {
        if let Self::Ssh(connection) = self {
            connection.ping().await;
        }
    }

    /// Returns the network distance to the host, before a command is run.
    pub(super) async fn measure_distance(&self) -> Distance {
        match self {
            Self::Ssh(connection) => connection.measure_distance().await,
            Self::Program(_) => Distance::Far,
        }
    }
}

/// The network distance to a host. The closer the host, the cheaper bandwidth is relative to CPU
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Distance {
    /// The host is the control node itself.
    Local,
    Lan,
    Far,
}

impl Distance {
    /// The longest round trip to a host that is assumed to be on the same LAN.
    const LAN_TIME: Duration = Duration::from_millis(3);

    /// Returns the distance to another machine that has responded after `round_trip`.
    pub(super) fn from_round_trip(round_trip: Duration) -> Self {
        if round_trip < Self::LAN_TIME { Self::Lan } else { Self::Far }
    }
}

/// Starts the executor on the host `name` and performs the handshake.
pub(super) async fn start_executor(
    name: &str,
    shell: &Shell,
    mut mode: LaunchMode,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<FrameSession, RemoteError> {
    let response =
        match start(name, shell, &mut mode, options, options.executor.sha256().await?).await? {
            LaunchOutcome::Session(session) => return Ok(*session),
            LaunchOutcome::Reply(response) => response,
            LaunchOutcome::RetryWithTerminal(_) => return Err(terminal_required_error(name)),
        };
    let push_request =
        push::PushRequest::parse(&response).ok_or_else(|| RemoteError::Executor {
            message: format!(
                "{name} sent an unexpected response while starting the executor: {response:?}"
            ),
            hint: None,
        })?;
    let chosen = options.binaries.choose(name, &options.executor, push_request.platform()).await?;
    let loaded = chosen.load().await?;
    // The host may already have the chosen binary, which differs from the one that was tried first.
    if !Arc::ptr_eq(&chosen, &options.executor)
        && let LaunchOutcome::Session(session) =
            start(name, shell, &mut mode, options, &loaded.sha256).await?
    {
        return Ok(*session);
    }
    push::push(shell, &chosen, &push_request, &options.remote_tmp, &|sent, total| {
        progress(Progress::Pushing { sent, total });
    })
    .await?;
    match start(name, shell, &mut mode, options, &loaded.sha256).await? {
        LaunchOutcome::Session(session) => Ok(*session),
        LaunchOutcome::RetryWithTerminal(_) => Err(terminal_required_error(name)),
        LaunchOutcome::Reply(_) => Err(RemoteError::Executor {
            message: format!("the executor is missing on {name} right after it was pushed"),
            hint: Some(
                "check whether the host's disk is full or something deletes ~/.cache".to_owned(),
            ),
        }),
    }
}

/// Starts the executor. If a terminal turns out to be required, retries on one (the `true` passed
/// to `Shell::run`) and records that in `mode`.
async fn start(
    name: &str,
    shell: &Shell,
    mode: &mut LaunchMode,
    options: &ConnectOptions,
    sha256: &str,
) -> Result<LaunchOutcome, RemoteError> {
    let start = LaunchToken::new(Some(sha256.to_owned()));
    let pipe = shell
        .run(&push::probe_command(mode, &start, &options.remote_tmp), mode.on_terminal())
        .await?;
    match try_handshake(name, pipe, mode, &start).await? {
        LaunchOutcome::RetryWithTerminal(on_terminal) => *mode = on_terminal,
        outcome => return Ok(outcome),
    }
    let start = LaunchToken::new(Some(sha256.to_owned()));
    let pipe = shell.run(&push::probe_command(mode, &start, &options.remote_tmp), true).await?;
    try_handshake(name, pipe, mode, &start).await
}

fn terminal_required_error(name: &str) -> RemoteError {
    let message = format!(
        "privilege escalation on {name} still requires a terminal although one was allocated"
    );
    RemoteError::Become { message, hint: None }
}
