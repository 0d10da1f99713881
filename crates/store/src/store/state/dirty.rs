//! Tracks changes since the last checkpoint. Versions are not tracked individually: those after the
//! last recorded revision are in the journal, which is not trimmed past that revision.

use std::collections::BTreeSet;

use super::super::auth::Auth;
use super::super::mvcc::RemovedVersion;
use super::super::types::{AlarmKind, LeaseId, MemberId, Revision};
use super::contents::{AppliedPosition, StateContents};
use super::pins::RevisionPin;
use super::records::{Header, Record};
use super::transfer::StateReplaced;
use super::versions::VersionIter;

/// The estimated size of a change that contains no version.
const SMALL_BYTES: u64 = 64;

/// The changes since the last call to [`super::State::take_dirty`].
#[derive(Debug, Default)]
pub(super) struct DirtyTracker {
    /// The last log entry whose changes were taken.
    pub(super) applied: AppliedPosition,
    /// The last revision whose versions were taken.
    pub(super) revision: Revision,
    /// The cumulative size of written versions at that point.
    pub(super) written_bytes: u64,
    /// Versions that were taken and have since been compacted.
    pub(super) removed_versions: Vec<RemovedVersion>,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) members: BTreeSet<MemberId>,
    pub(super) alarms: BTreeSet<(MemberId, AlarmKind)>,
    pub(super) system: BTreeSet<String>,
    pub(super) auth: bool,
}

/// An iterator over changed records, or all records, that must be written together. Commands can be
/// applied while it is in use.
///
/// Versions come last, in revision order. They are read on demand to avoid a second copy in memory,
/// and are protected from compaction until this value is dropped.
#[derive(Debug)]
pub struct StateChanges {
    /// The log index of the state that these records produce.
    pub applied_index: u64,
    /// The term of that entry.
    pub applied_term: u64,
    _pin: RevisionPin,
    buffered: std::vec::IntoIter<Record>,
    versions: VersionIter,
}

impl StateChanges {
    /// Captures the current position of `contents` and protects versions after `pinned` from
    /// compaction.
    pub(super) fn capture(
        contents: &StateContents,
        pinned: Revision,
        buffered: Vec<Record>,
        versions: VersionIter,
    ) -> Self {
        let AppliedPosition { index: applied_index, term: applied_term } = contents.applied;
        let pin = contents.pins.pin(pinned);
        Self { applied_index, applied_term, _pin: pin, buffered: buffered.into_iter(), versions }
    }

    /// Returns whether there are no changes to write.
    pub fn is_empty(&self) -> bool {
        self.buffered.as_slice().is_empty()
    }
}

impl Iterator for StateChanges {
    type Item = Result<Record, StateReplaced>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.buffered.next() {
            Some(record) => Some(Ok(record)),
            None => Some(self.versions.next()?.map(|version| Record::version(&version))),
        }
    }
}

impl StateContents {
    /// Starts tracking changes from the current state.
    pub(super) fn track(&mut self) {
        self.tracker = Some(DirtyTracker {
            applied: self.applied,
            revision: self.mvcc.revision(),
            written_bytes: self.mvcc.written_bytes(),
            ..DirtyTracker::default()
        });
    }

    /// Returns the records of all tracked changes except versions, and resets the tracker.
    pub(super) fn take_tracked_changes(&mut self) -> Option<(DirtyTracker, Vec<Record>)> {
        self.tracker.as_ref()?;
        let previous = self.tracker.take()?;
        self.track();
        if previous.applied == self.applied && previous.removed_versions.is_empty() {
            return Some((previous, Vec::new()));
        }
        let mut records = vec![Record::header(&self.header())];
        records.extend(previous.removed_versions.iter().copied().map(Record::removed_version));
        records.extend(previous.leases.iter().map(|id| Record::lease(*id, self.leases.get(*id))));
        records.extend(previous.members.iter().map(|id| Record::member(*id, self.members.get(id))));
        records.extend(previous.alarms.iter().map(|(member, kind)| {
            Record::alarm(*member, *kind, self.alarms.contains(&(*member, *kind)))
        }));
        records
            .extend(previous.system.iter().map(|name| Record::system(name, self.system.get(name))));
        records.extend(previous.auth.then(|| Record::auth(&self.auth)).flatten());
        Some((previous, records))
    }

    /// Returns all records except versions, starting with the header.
    pub(super) fn non_version_records(&self) -> Vec<Record> {
        let mut records = vec![Record::header(&self.header())];
        records.extend(self.leases.iter().map(|(id, lease)| Record::lease(id, Some(lease))));
        records.extend(self.members.iter().map(|(id, member)| Record::member(*id, Some(member))));
        let alarms = self.alarms.iter();
        records.extend(alarms.map(|(member, kind)| Record::alarm(*member, *kind, true)));
        records.extend((self.auth != Auth::default()).then(|| Record::auth(&self.auth)).flatten());
        records.extend(self.system.iter().map(|(name, value)| Record::system(name, Some(value))));
        records
    }

    /// Returns the approximate size of the tracked changes in bytes.
    pub(super) fn dirty_bytes(&self) -> u64 {
        self.tracker.as_ref().map_or(0, |tracker| {
            let entries = self.applied.index.saturating_sub(tracker.applied.index);
            let small = entries.saturating_add(tracker.removed_versions.len() as u64) * SMALL_BYTES;
            small.saturating_add(self.mvcc.written_bytes().saturating_sub(tracker.written_bytes))
        })
    }

    /// Returns the header record of the state.
    pub(super) fn header(&self) -> Header {
        Header {
            revision: self.mvcc.revision(),
            compact_revision: self.mvcc.compact_revision(),
            applied: self.applied,
            membership: self.membership.clone(),
        }
    }

    /// Records a change, if tracking is enabled.
    pub(super) fn mark(&mut self, mark: impl FnOnce(&mut DirtyTracker)) {
        if let Some(tracker) = &mut self.tracker {
            mark(tracker);
        }
    }
}
