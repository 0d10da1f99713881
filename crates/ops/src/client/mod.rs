//! The typed client through which operations talk to a host without a playbook.
//!
//! Only this module sees the executor's replies. A reply of another kind than the requested one is
//! an error, so it is never taken for a missing file or a successful command.

/// Returns `$value` if `$reply` matches `$pattern`, and an error for any other reply.
macro_rules! expect_reply {
    ($client:ident, $reply:expr, $pattern:pat => $value:expr) => {
        match $reply {
            $pattern => Ok($value),
            _ => Err($client.error($crate::client::ErrorCause::UnexpectedReply)),
        }
    };
}

mod error;
mod logs;
mod new_snapshot;
mod node;
mod system;
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use error::{ClientError, ErrorCause};
use futures::future::BoxFuture;
use k3sup_rs_inventory::Host;
use k3sup_rs_protocol::{Change, ChangeResult, FileContent, HostError, Read, ReadResult};
use k3sup_rs_runner::reach::InventoryConnector;
use k3sup_rs_ssh::{RemoteError, Session};
pub(crate) use new_snapshot::NewSnapshot;

pub(crate) type ClientResult<T> = Result<T, ClientError>;

/// A client of the executor on one host.
pub(crate) struct HostClient<'a> {
    host: String,
    session: SessionHandle<'a>,
}

enum SessionHandle<'a> {
    Owned(Box<dyn Session>),
    Borrowed(&'a mut dyn Session),
}

/// Opens a session on `host`, as the user that its variables specify. The future is boxed to keep
/// the state of a login out of every caller's future.
pub(crate) fn open_session<'a>(
    connector: &'a InventoryConnector,
    host: &'a Host,
) -> BoxFuture<'a, ClientResult<Box<dyn Session>>> {
    // Default to `become`, because the files that operations read belong to root.
    let uses_become = host.r#become.enabled.unwrap_or(true);
    let user = uses_become.then_some(host.r#become.user.as_str());
    let failed =
        |error| ClientError { host: host.name.clone(), cause: ErrorCause::Connection(error) };
    Box::pin(async move { connector.session(&host.name, user).await.map_err(failed) })
}

impl<'a> HostClient<'a> {
    pub(crate) async fn connect(connector: &InventoryConnector, host: &Host) -> ClientResult<Self> {
        Ok(Self::new(&host.name, open_session(connector, host).await?))
    }

    pub(crate) fn new(host: &str, session: Box<dyn Session>) -> Self {
        Self { host: host.to_owned(), session: SessionHandle::Owned(session) }
    }

    /// Returns a client for a session that the caller keeps. Its errors do not name the host.
    pub(crate) fn borrowing(session: &'a mut dyn Session) -> Self {
        Self { host: String::new(), session: SessionHandle::Borrowed(session) }
    }

    /// Returns the host's name in the inventory.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Applies `changes` in order, and stops at the first failure.
    pub(crate) async fn apply(&mut self, changes: Vec<Change>) -> ClientResult<()> {
        self.change_all(changes).await.map(drop)
    }

    /// Returns an error of this host.
    pub(crate) fn error(&self, cause: ErrorCause) -> ClientError {
        ClientError { host: self.host.clone(), cause }
    }

    /// Returns the reply to the last of `changes`.
    fn change_all(
        &mut self,
        changes: Vec<Change>,
    ) -> BoxFuture<'_, ClientResult<Option<ChangeResult>>> {
        Box::pin(async move {
            let count = changes.len();
            let replies = self.session().change(changes).await;
            Ok(self.check_replies(count, replies)?.pop())
        })
    }

    fn read_all(&mut self, reads: Vec<Read>) -> BoxFuture<'_, ClientResult<Vec<ReadResult>>> {
        Box::pin(async move {
            let count = reads.len();
            let replies = self.session().read(reads).await;
            self.check_replies(count, replies)
        })
    }

    fn read(&mut self, read: Read) -> BoxFuture<'_, ClientResult<ReadResult>> {
        Box::pin(async move {
            let reply = self.read_all(vec![read]).await?.pop();
            reply.ok_or_else(|| self.error(ErrorCause::UnexpectedReply))
        })
    }

    /// Returns the replies if each of the `count` instructions has succeeded.
    fn check_replies<T>(
        &self,
        count: usize,
        replies: Result<Vec<Result<T, HostError>>, RemoteError>,
    ) -> ClientResult<Vec<T>> {
        let replies = replies.map_err(|error| self.error(ErrorCause::Connection(error)))?;
        match replies.into_iter().collect::<Result<Vec<T>, _>>() {
            Ok(replies) if replies.len() == count => Ok(replies),
            Ok(_) => Err(self.error(ErrorCause::UnexpectedReply)),
            Err(error) => Err(self.error(ErrorCause::Instruction(error))),
        }
    }

    fn session(&mut self) -> &mut dyn Session {
        match &mut self.session {
            SessionHandle::Owned(session) => session.as_mut(),
            SessionHandle::Borrowed(session) => *session,
        }
    }
}

/// Returns the change that creates a directory with `mode`.
pub(crate) fn make_directory(path: String, mode: u32) -> Change {
    Change::MakeDirectory { path, mode, owner: None, group: None }
}

/// Returns the change that writes a file with `mode`.
pub(crate) fn put_file(path: String, content: FileContent, mode: u32) -> Change {
    let validate = Vec::new();
    Change::PutFile { path, content, mode, owner: None, group: None, backup: false, validate }
}

/// Returns the change that writes a file with mode 0600.
pub(crate) fn put_private_file(path: String, content: FileContent) -> Change {
    put_file(path, content, 0o600)
}
