//! The state data and the effect of each command on it. It is deterministic: the same commands
//! produce the same state and results on every member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::super::auth::Auth;
use super::super::lease::Leases;
use super::super::mvcc::{self, Mvcc, RevisionWriter};
use super::super::types::{
    AlarmKind, AuthChange, Command, Event, LeaseId, MemberId, MemberRecord, Outcome, Reply,
    Revision, StoreError,
};
use super::dirty::DirtyTracker;
use super::pins::RevisionPins;
use super::work::LeaseCounts;

/// The last applied log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    /// The index of the entry.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
}

/// All state that a snapshot contains.
#[derive(Debug)]
pub(super) struct StateContents {
    /// Changes whenever the contents are replaced, so that a multi-step reader can detect it.
    pub(super) generation: u64,
    pub(super) applied: AppliedPosition,
    pub(super) membership: Option<Bytes>,
    pub(super) mvcc: Mvcc,
    pub(super) leases: Leases,
    pub(super) members: BTreeMap<MemberId, MemberRecord>,
    pub(super) alarms: BTreeSet<(MemberId, AlarmKind)>,
    pub(super) system: BTreeMap<String, Bytes>,
    pub(super) auth: Auth,
    pub(super) pins: RevisionPins,
    /// The changes not yet written to the checkpoint, or `None` if changes are not tracked. `mark`
    /// records a change here.
    pub(super) tracker: Option<DirtyTracker>,
    /// Whether events are collected for watchers.
    pub(super) recording: bool,
    /// The events produced since they were last taken, in order.
    pub(super) events: Vec<Event>,
    pub(super) lease_counts: LeaseCounts,
}

impl StateContents {
    /// Creates empty contents with no entry applied.
    pub(super) fn new() -> Self {
        static GENERATION: AtomicU64 = AtomicU64::new(0);
        Self {
            generation: GENERATION.fetch_add(1, Ordering::Relaxed),
            applied: AppliedPosition::default(),
            membership: None,
            mvcc: Mvcc::new(),
            leases: Leases::default(),
            members: BTreeMap::new(),
            alarms: BTreeSet::new(),
            system: BTreeMap::new(),
            auth: Auth::default(),
            pins: RevisionPins::default(),
            tracker: None,
            recording: false,
            events: Vec::new(),
            lease_counts: LeaseCounts::default(),
        }
    }

    /// Records an applied entry, and the Raft metadata if it changed.
    pub(super) fn advance(&mut self, index: u64, term: u64, membership: Option<Bytes>) {
        self.applied = AppliedPosition { index, term };
        if membership.is_some() {
            self.membership = membership;
        }
    }

    /// Applies a command.
    pub(super) fn apply(&mut self, index: u64, term: u64, command: Command) -> Outcome {
        self.applied = AppliedPosition { index, term };
        let (caller, command) = match command {
            Command::As { caller, command } => (Some(caller), *command),
            command => (None, command),
        };
        self.check_alarms(&command)?;
        self.auth.permit(caller.as_ref(), &command, &self.leases)?;
        match command {
            Command::Put(put) => {
                mvcc::check_put(&self.mvcc, &self.leases, &put)?;
                Ok(self.write(|writer| Reply::Put(writer.put(&put))))
            }
            Command::DeleteRange(delete) => {
                Ok(self.write(|writer| Reply::Delete(writer.delete_range(&delete))))
            }
            Command::Txn(txn) => {
                let (outcome, events) =
                    mvcc::run(&mut self.mvcc, &mut self.leases, &txn, self.recording)?;
                self.events.extend(events);
                Ok(Reply::Txn(outcome))
            }
            Command::Compact { revision } => self.compact(revision),
            Command::LeaseGrant { id, ttl } => self.lease_grant(id, ttl),
            Command::LeaseRevoke { id } => self.lease_revoke(id),
            Command::LeaseCheckpoint { remaining } => {
                for (id, seconds) in remaining {
                    if self.leases.checkpoint(id, seconds) {
                        self.mark(|tracker| _ = tracker.leases.insert(id));
                    }
                }
                Ok(self.done_reply())
            }
            Command::Alarm { active, member, kind } => {
                self.mark(|tracker| _ = tracker.alarms.insert((member, kind)));
                if active {
                    self.alarms.insert((member, kind));
                } else {
                    self.alarms.remove(&(member, kind));
                }
                Ok(Reply::Alarms(self.alarms.iter().copied().collect()))
            }
            Command::MemberPut(member) => {
                self.mark(|tracker| _ = tracker.members.insert(member.id));
                self.members.insert(member.id, member);
                Ok(self.done_reply())
            }
            Command::MemberDelete { id } => {
                self.members.remove(&id).ok_or(StoreError::MemberNotFound)?;
                self.mark(|tracker| _ = tracker.members.insert(id));
                for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
                    if self.alarms.remove(&(id, kind)) {
                        self.mark(|tracker| _ = tracker.alarms.insert((id, kind)));
                    }
                }
                Ok(self.done_reply())
            }
            Command::SystemPut { key, value, expect } => {
                Ok(self.system_put(key, value, expect.as_ref().map(Option::as_ref)))
            }
            Command::Auth(change) => self.auth_change(change),
            // The outer `As` was unwrapped above, and the codec rejects a nested one.
            Command::As { .. } => Err(StoreError::KeyNotFound),
        }
    }

    /// Frees up to `budget` compacted changes that neither a reader (`pins`) nor the checkpoint
    /// still needs. Returns whether work remains.
    pub(super) fn trim(&mut self, budget: usize) -> bool {
        let mut floor = self.pins.oldest().unwrap_or(Revision::MAX);
        let Some(tracker) = &mut self.tracker else {
            return self.mvcc.trim(floor, budget, |_| {});
        };
        floor = floor.min(tracker.revision);
        self.mvcc.trim(floor, budget, |removed| tracker.removed_versions.push(removed))
    }

    /// Rejects a command if an active alarm forbids it (the capped and corrupt appliers in etcd
    /// `server/etcdserver/apply`). NOSPACE rejects commands that grow the store, and CORRUPT
    /// rejects all changes to keys and leases.
    fn check_alarms(&self, command: &Command) -> Result<(), StoreError> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        let is_active = |alarm| self.alarms.iter().any(|(_, kind)| *kind == alarm);
        let touches_keys_or_leases = !matches!(
            command,
            Command::Alarm { .. }
                | Command::MemberPut(_)
                | Command::MemberDelete { .. }
                | Command::SystemPut { .. }
                | Command::Auth(_)
                | Command::LeaseCheckpoint { .. }
        );
        if touches_keys_or_leases && is_active(AlarmKind::Corrupt) {
            return Err(StoreError::Corrupt);
        }
        let grows = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => true,
            Command::Txn(txn) => mvcc::puts_anything(txn),
            _ => false,
        };
        if grows && is_active(AlarmKind::NoSpace) {
            return Err(StoreError::NoSpace);
        }
        Ok(())
    }

    fn auth_change(&mut self, change: AuthChange) -> Outcome {
        if self.auth.apply(change)? {
            self.mark(|tracker| tracker.auth = true);
        }
        Ok(self.done_reply())
    }

    fn done_reply(&self) -> Reply {
        Reply::Done { revision: self.mvcc.revision() }
    }

    /// Writes one revision.
    fn write(&mut self, change: impl FnOnce(&mut RevisionWriter<'_>) -> Reply) -> Reply {
        let mut writer = RevisionWriter::new(&mut self.mvcc, &mut self.leases, self.recording);
        let reply = change(&mut writer);
        self.events.extend(writer.finish());
        reply
    }

    fn compact(&mut self, revision: Revision) -> Outcome {
        self.mvcc.compact(revision)?;
        Ok(self.done_reply())
    }

    fn lease_grant(&mut self, id: LeaseId, ttl: i64) -> Outcome {
        self.leases.grant(id, ttl)?;
        self.lease_counts.granted += 1;
        self.mark(|tracker| _ = tracker.leases.insert(id));
        Ok(Reply::LeaseGranted { revision: self.mvcc.revision(), id, ttl })
    }

    /// Deletes the lease's keys in order, all in one revision.
    fn lease_revoke(&mut self, id: LeaseId) -> Outcome {
        let lease = self.leases.remove(id).ok_or(StoreError::LeaseNotFound)?;
        self.lease_counts.revoked += 1;
        self.mark(|tracker| _ = tracker.leases.insert(id));
        Ok(self.write(|writer| {
            for key in lease.keys() {
                writer.delete_key(&key);
            }
            Reply::Done { revision: writer.revision() }
        }))
    }

    #[expect(
        clippy::option_option,
        reason = "having no expected value differs from expecting no value"
    )]
    fn system_put(
        &mut self,
        key: String,
        value: Option<Bytes>,
        expect: Option<Option<&Bytes>>,
    ) -> Reply {
        let current = self.system.get(&key);
        let is_applied = expect.is_none_or(|expected| expected == current);
        if !is_applied {
            return Reply::SystemPut { made: is_applied, current: current.cloned() };
        }
        self.mark(|tracker| _ = tracker.system.insert(key.clone()));
        // Copy the value, so that the larger request buffer is not kept alive.
        let value = value.map(|value| Bytes::copy_from_slice(&value));
        match &value {
            Some(value) => self.system.insert(key, value.clone()),
            None => self.system.remove(&key),
        };
        Reply::SystemPut { made: is_applied, current: value }
    }
}
