//! Completes the handshake with a newly started executor process.

use std::time::Duration;

use k3sup_rs_executor::frame;
use tokio::time::timeout;

use super::RemoteError;
use super::escalation::{Start, Way, explain, first_line, silent, spoken};
use super::pipe::Pipe;
use super::session::{FrameSession, greeting};

/// The time that a host gets to hash and start the executor. sudo may have to query a directory
/// server.
const START_TIME: Duration = Duration::from_secs(60);

/// The outcome of an attempt to start the executor.
pub(super) enum Started {
    /// The executor is running.
    Session(Box<FrameSession>),
    /// The host lacks the right executor. Holds the rest of its response line.
    Answer(String),
    /// The launch must be retried with this escalation, on a terminal.
    Again(Way),
}

/// Performs the handshake with the executor at the other end of `pipe`.
pub(super) async fn greet(
    name: &str,
    pipe: Pipe,
    way: &Way,
    start: &Start,
) -> Result<FrameSession, RemoteError> {
    match begin(name, pipe, way, start).await? {
        Started::Session(session) => Ok(*session),
        Started::Again(_) => Err(RemoteError::Become {
            message: format!("switching users on {name} requires a terminal"),
            hint: Some("run this as that user, or see requiretty in sudoers(5)".to_owned()),
        }),
        Started::Answer(answer) => Err(RemoteError::Executor {
            message: format!("the executor on {name} sent {answer:?} instead of a greeting"),
            hint: None,
        }),
    }
}

/// Like [`greet`], but allows for responses other than a greeting.
pub(super) async fn begin(
    name: &str,
    mut pipe: Pipe,
    way: &Way,
    start: &Start,
) -> Result<Started, RemoteError> {
    // Sending the greeting immediately saves a round trip. However, sudo would read it as the
    // password, and a terminal may drop input that arrives before its modes are set.
    let at_once = !way.may_ask() && !way.on_terminal();
    if at_once && let Ok(body) = frame::encode(&greeting()) {
        // A failed write means that the process has exited. Its final output is read below.
        let _ = frame::write(&mut pipe.input, &body).await;
    }
    let line = timeout(START_TIME, first_line(&mut pipe, way, start)).await;
    let Ok(line) = line else {
        return Err(silent(name, &pipe, way, start, START_TIME.as_secs()));
    };
    match line? {
        Some(line) if line == start.marker() => {
            let session = FrameSession::open(name, pipe, at_once, START_TIME).await?;
            Ok(Started::Session(Box::new(session)))
        }
        Some(line) => {
            let rest = line.splitn(3, ' ').nth(2).unwrap_or_default();
            Ok(Started::Answer(rest.to_owned()))
        }
        None => {
            let error = explain(&mut pipe, way, start).await;
            match way.with_terminal(&spoken(&pipe, way, start)) {
                Some(way) => Ok(Started::Again(way)),
                None => Err(error),
            }
        }
    }
}
