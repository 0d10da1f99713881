//! Values that both the store and the cluster policy use to describe a Raft member.

use serde::{Deserialize, Serialize};

/// A member's number. Never 0 and never used again once its member was removed.
pub type MemberId = u64;

/// How far a log goes. The one that is further, by Raft's rule, has all that a quorum acknowledged to
/// anybody, if any of those that are left has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// Term of its last entry.
    pub term: u64,
    /// Index of its last entry.
    pub index: u64,
}

