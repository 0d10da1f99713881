//! The error of every request to a host, with its exit code and its hint.

use std::fmt;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::{HostError, HostErrorKind};
use k3sup_rs_ssh::RemoteError;

/// A failed request to a host.
#[derive(Debug)]
pub(crate) struct ClientError {
    /// The host's name; empty if the caller supplied only a session.
    pub(crate) host: String,
    pub(crate) cause: ErrorCause,
}

/// The reason why a request to a host failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ErrorCause {
    /// The session could not be opened, or was lost.
    #[error(transparent)]
    Connection(RemoteError),
    /// The executor could not carry out the instruction. The session is still usable.
    #[error(transparent)]
    Instruction(HostError),
    #[error("unexpected reply from the executor")]
    UnexpectedReply,
    #[error("`{program}` exited with status {status}: {stderr}")]
    Command { program: String, status: i32, stderr: String },
    #[error("`{program}` did not finish in time, and was killed")]
    CommandTimedOut { program: String },
    #[error("{path} does not exist")]
    MissingFile { path: String },
    #[error("no node answers")]
    NodeUnresponsive,
    #[error("{reason}")]
    NodeNotReady { reason: String },
    #[error("nothing was saved: {stderr}")]
    SnapshotNotSaved { stderr: String },
}

impl ErrorCause {
    /// Returns whether the host answers, but no session can be opened on it.
    pub(crate) fn is_refused_login(&self) -> bool {
        matches!(self, Self::Connection(error) if error.is_refused_login())
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Instruction(error) if error.kind == HostErrorKind::Locked => ExitCode::Locked,
            // A host that refuses privilege escalation has been reached.
            Self::Connection(error) if !matches!(error, RemoteError::Become { .. }) => {
                ExitCode::Unreachable
            }
            _ => ExitCode::HostFailed,
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Instruction(HostError { hint, .. })
            | Self::Connection(
                RemoteError::Unreachable { hint, .. }
                | RemoteError::HostKey { hint, .. }
                | RemoteError::Authentication { hint, .. }
                | RemoteError::Become { hint, .. }
                | RemoteError::Executor { hint, .. },
            ) => hint.clone(),
            _ => None,
        }
    }

    /// Returns a failure with `message`, and the exit code and the hint of this cause.
    pub(crate) fn to_failure(&self, message: String) -> Failure {
        Failure { code: self.exit_code(), message, hints: Vec::from_iter(self.hint()) }
    }
}

impl ClientError {
    /// Returns the kind of the error, if the executor reported it.
    pub(crate) fn kind(&self) -> Option<&HostErrorKind> {
        match &self.cause {
            ErrorCause::Instruction(error) => Some(&error.kind),
            _ => None,
        }
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.host.is_empty() {
            write!(f, "{}: ", self.host)?;
        }
        self.cause.fmt(f)
    }
}

impl std::error::Error for ClientError {}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        error.cause.to_failure(error.to_string())
    }
}
