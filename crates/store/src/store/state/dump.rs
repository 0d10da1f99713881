//! A view of the state in the layout of etcd's database: the small records up front, then all key
//! versions in revision order. Commands can be applied while it is read.
//!
//! `generation` identifies the state's contents. It changes when a snapshot replaces them, and
//! reading the versions then fails.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::super::auth::Auth;
use super::super::mvcc::Version;
use super::super::types::{AlarmKind, LeaseId, MemberId, MemberRecord, Revision};
use super::State;
use super::pins::RevisionPin;
use super::versions::VersionIter;

/// A point-in-time view of a state. It protects its versions from compaction.
#[derive(Debug)]
pub struct Dump {
    state: Arc<State>,
    generation: u64,
    _pin: RevisionPin,
    /// The revision of the view.
    pub(crate) revision: Revision,
    /// The revision of the last compaction, -1 when there was none.
    pub compact_revision: Revision,
    /// The applied log index and term.
    pub applied: (u64, u64),
    /// The Raft metadata stored with the state.
    pub membership: Option<Bytes>,
    /// The ID, granted TTL and checkpointed TTL of each lease, in seconds.
    pub leases: Vec<(LeaseId, i64, i64)>,
    /// The members.
    pub members: Vec<MemberRecord>,
    /// The active alarms.
    pub alarms: Vec<(MemberId, AlarmKind)>,
    /// Users, roles and permissions.
    pub auth: Auth,
    /// The system records: k3sup-rs's own data, stored outside etcd's key space.
    pub system: Vec<(String, Bytes)>,
}

impl State {
    /// Captures a view of the current state.
    pub fn dump(self: &Arc<Self>) -> Dump {
        let contents = self.contents.read();
        let leases = contents.leases.iter();
        let compact_revision = contents.mvcc.compact_revision();
        Dump {
            state: self.clone(),
            generation: contents.generation,
            _pin: contents.pins.pin(compact_revision),
            revision: contents.mvcc.revision(),
            compact_revision,
            applied: (contents.applied.index, contents.applied.term),
            membership: contents.membership.clone(),
            leases: leases.map(|(id, lease)| (id, lease.ttl, lease.remaining)).collect(),
            members: contents.members.values().cloned().collect(),
            alarms: contents.alarms.iter().copied().collect(),
            auth: contents.auth.clone(),
            system: contents.system.clone().into_iter().collect(),
        }
    }
}

impl Dump {
    /// Calls `visit` for every version that survives compaction, in revision order.
    pub fn versions(&self, mut visit: impl FnMut(&Version) -> io::Result<()>) -> io::Result<()> {
        let (state, generation) = (self.state.clone(), self.generation);
        let mut versions =
            VersionIter::surviving(state, generation, self.compact_revision, self.revision);
        versions.try_for_each(|version| visit(&version.map_err(io::Error::other)?))
    }
}
