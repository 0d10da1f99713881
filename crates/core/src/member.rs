//! Values that both the store and the cluster policy use to describe a Raft member.

use serde::{Deserialize, Serialize};

/// A member ID. It is never 0 and is never reused after its member is removed.
pub type MemberId = u64;

/// The position of a log's last entry. By Raft's ordering, the most up-to-date remaining log
/// contains every committed entry, if any remaining log does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// The term of the last entry.
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
}
