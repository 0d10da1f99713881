//! Completes the handshake with a newly started executor process.

use std::time::Duration;

use k3sup_rs_executor::frame;
use tokio::time::timeout;

use super::RemoteError;
use super::escalation::{
    LaunchMode, LaunchToken, diagnostic_output, first_line, launch_error, timeout_error,
};
use super::pipe::Pipe;
use super::session::{FrameSession, greeting};

/// The time that a host gets to hash and start the executor. sudo may have to query a directory
/// server.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The outcome of an attempt to start the executor.
pub(super) enum LaunchOutcome {
    /// The executor is running.
    Session(Box<FrameSession>),
    /// The host lacks the right executor. Holds the rest of its response line.
    Reply(String),
    /// The launch must be retried with this escalation, on a terminal.
    RetryWithTerminal(LaunchMode),
}

/// Performs the handshake with the executor at the other end of `pipe`.
pub(super) async fn handshake(
    name: &str,
    pipe: Pipe,
    mode: &LaunchMode,
    token: &LaunchToken,
) -> Result<FrameSession, RemoteError> {
    match try_handshake(name, pipe, mode, token).await? {
        LaunchOutcome::Session(session) => Ok(*session),
        LaunchOutcome::RetryWithTerminal(_) => Err(RemoteError::Become {
            message: format!("switching users on {name} requires a terminal"),
            hint: Some(
                "run k3sup-rs as the target user, or turn off requiretty (see sudoers(5))"
                    .to_owned(),
            ),
        }),
        LaunchOutcome::Reply(response) => Err(RemoteError::Executor {
            message: format!(
                "the executor on {name} sent {response:?} instead of the protocol greeting"
            ),
            hint: None,
        }),
    }
}

/// Like [`handshake`], but allows for responses other than a greeting.
pub(super) async fn try_handshake(
    name: &str,
    mut pipe: Pipe,
    mode: &LaunchMode,
    token: &LaunchToken,
) -> Result<LaunchOutcome, RemoteError> {
    // Sending the greeting immediately saves a round trip. However, sudo would read it as the
    // password, and a terminal may drop input that arrives before its modes are set.
    let greet_early = !mode.may_prompt() && !mode.on_terminal();
    if greet_early && let Ok(body) = frame::encode(&greeting()) {
        // A failed write means that the process has exited. Its final output is read below.
        let _ = frame::write(&mut pipe.input, &body).await;
    }
    let line = timeout(START_TIMEOUT, first_line(&mut pipe, mode, token)).await;
    let Ok(line) = line else {
        return Err(timeout_error(name, &pipe, mode, token, START_TIMEOUT.as_secs()));
    };
    match line? {
        Some(line) if line == token.marker() => {
            let session = FrameSession::open(name, pipe, greet_early, START_TIMEOUT).await?;
            Ok(LaunchOutcome::Session(Box::new(session)))
        }
        Some(line) => {
            let rest = line.splitn(3, ' ').nth(2).unwrap_or_default();
            Ok(LaunchOutcome::Reply(rest.to_owned()))
        }
        None => {
            let error = launch_error(&mut pipe, mode, token).await;
            match mode.with_terminal(&diagnostic_output(&pipe, mode, token)) {
                Some(mode) => Ok(LaunchOutcome::RetryWithTerminal(mode)),
                None => Err(error),
            }
        }
    }
}
