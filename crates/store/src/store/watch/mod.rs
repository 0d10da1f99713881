//! Watches deliver every change to a key range, in order and without gaps, from any revision that
//! is not compacted.
//!
//! There is no queue per watcher, so nothing can overflow and the applier never waits. A watcher is
//! a position in history (its next revision) and a flag for pending events. The applier sets the
//! flag and wakes the stream. The stream's task then reads from that position, either from the ring
//! of recent revisions, whose events are built once and shared, or from the store's history if it
//! fell behind the ring. This module is independent of gRPC.
//!
//! `event` and `ring` hold the shared events, `fanout` finds the watchers of a key, `hub` holds
//! positions and flags, and `stream` is the handle of a client's connection.

mod event;
mod fanout;
mod hub;
mod ring;
mod stream;

pub use self::event::SharedEvent;
pub(crate) use self::hub::WatchHub;
pub use self::stream::{Delivery, WatchStream, WatchSubscription};
use super::types::{KeyRange, Revision};

/// The ID of a watcher within its stream.
pub type WatchId = i64;

/// The parameters of a watcher.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// The ID chosen by the client. If 0, the stream assigns one, counting up from 0.
    pub watch_id: WatchId,
    /// The keys to watch. An empty key means the smallest key.
    pub range: KeyRange,
    /// The first revision to deliver. 0 means the next revision.
    pub start_revision: Revision,
    /// Whether the client wants previous pairs. Events always carry them; each delivery says
    /// whether to send them.
    pub prev_kv: bool,
    /// Whether to omit puts.
    pub no_put: bool,
    /// Whether to omit deletions.
    pub no_delete: bool,
}

/// A failure to create a watcher. The messages are etcd's cancel reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The start revision is negative.
    #[error("mvcc: required revision has been compacted")]
    NegativeRevision,
    /// The watch ID is already in use on this stream.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The range holds no key.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
}
