//! From a shell on a host to its executor, which is pushed first when the host has not this very one.

use std::sync::Arc;

use super::escalation::{Start, Way};
use super::launch::{Started, begin};
use super::pipe::Pipe;
use super::session::FrameSession;
use super::ssh::channel::Connection;
use super::target::{ConnectOptions, ProgressFn};
use super::{Progress, RemoteError, local, push};

/// What runs command lines on a host.
pub(super) enum Shell {
    /// That of a login.
    Ssh(Connection),
    /// One behind these words, which are run on this machine.
    Program(Vec<String>),
}

impl Shell {
    /// Starts a command line; on a terminal, if that is asked for and can be had.
    pub(super) async fn run(&self, line: &str, terminal: bool) -> Result<Pipe, RemoteError> {
        match self {
            Self::Ssh(connection) => connection.run(line, terminal).await,
            Self::Program(words) => {
                local::run(&[words, &["/bin/sh", "-c", line].map(str::to_owned)[..]].concat())
            }
        }
    }

    /// How far the host is, as far as that is known.
    pub(super) fn distance(&self) -> Distance {
        match self {
            Self::Ssh(connection) => connection.distance,
            Self::Program(_) => Distance::Far,
        }
    }
}

/// How far a host is: the nearer, the cheaper are bytes beside processor time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Distance {
    /// It is this machine.
    Here,
    Lan,
    Far,
}

/// Starts and greets the executor on the host called `name`.
pub(super) async fn enter(
    name: &str,
    shell: &Shell,
    mut way: Way,
    options: &ConnectOptions,
    progress: ProgressFn<'_>,
) -> Result<FrameSession, RemoteError> {
    let answer = match start(name, shell, &mut way, options.executor.sha256().await?).await? {
        Started::Session(session) => return Ok(*session),
        Started::Answer(answer) => answer,
        Started::Again(_) => return Err(no_terminal(name)),
    };
    let asked = push::Asked::parse(&answer).ok_or_else(|| RemoteError::Executor {
        message: format!("{name} gives an answer that is not understood: {answer:?}"),
        hint: None,
    })?;
    let chosen = options.binaries.choose(name, &options.executor, asked.kind()).await?;
    let loaded = chosen.load().await?;
    // It may have another one than the one that was asked for first.
    if !Arc::ptr_eq(&chosen, &options.executor)
        && let Started::Session(session) = start(name, shell, &mut way, &loaded.sha256).await?
    {
        return Ok(*session);
    }
    push::push(shell, &chosen, &asked, &|sent, total| {
        progress(Progress::Pushing { sent, total });
    })
    .await?;
    match start(name, shell, &mut way, &loaded.sha256).await? {
        Started::Session(session) => Ok(*session),
        Started::Again(_) => Err(no_terminal(name)),
        Started::Answer(_) => Err(RemoteError::Executor {
            message: format!("{name} does not keep the executor that was pushed"),
            hint: Some("is its disk full, or does something delete ~/.cache?".to_owned()),
        }),
    }
}

/// Starts the executor; on a terminal, and remembers that, where it must be.
async fn start(
    name: &str,
    shell: &Shell,
    way: &mut Way,
    sha256: &str,
) -> Result<Started, RemoteError> {
    let start = Start::new(Some(sha256.to_owned()));
    let pipe = shell.run(&push::probe(way, &start), way.on_terminal()).await?;
    match begin(name, pipe, way, &start).await? {
        Started::Again(on_terminal) => *way = on_terminal,
        started => return Ok(started),
    }
    let start = Start::new(Some(sha256.to_owned()));
    let pipe = shell.run(&push::probe(way, &start), true).await?;
    begin(name, pipe, way, &start).await
}

fn no_terminal(name: &str) -> RemoteError {
    let message = format!("{name} wants a terminal even on a terminal");
    RemoteError::Become { message, hint: None }
}
