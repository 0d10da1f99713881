//! Exports and imports the state as a stream of records. Commands can be applied during an export.
//!
//! `generation` identifies the state's contents. It changes when a snapshot replaces them, which
//! makes a running export fail.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLockReadGuard;

use super::super::codec::CodecError;
use super::super::mvcc::{InconsistentVersions, Key, MvccBuilder};
use super::super::types::{KeyRange, Revision};
use super::contents::StateContents;
use super::dirty::StateChanges;
use super::pins::RevisionPin;
use super::records::{DecodedRecord, Header, Record, parse};
use super::versions::VersionIter;
use super::{READ_STEP, State};

/// A failure to build a state from records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// A record cannot be read.
    #[error("the record {key} cannot be read")]
    Record {
        /// The key of the record, in hexadecimal.
        key: String,
        /// The decoding error.
        #[source]
        source: CodecError,
    },
    /// The header record is missing.
    #[error("the header record is missing")]
    NoHeader,
    /// The records contradict each other.
    #[error("the records contradict each other: {0}")]
    Contradiction(String),
}

/// The state was replaced during an export, which must be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store's state was replaced by a snapshot while it was exported")]
pub struct StateReplaced;

/// An iterator over all records at one point in time. Commands can be applied while it is in use.
/// It uses little memory and protects its versions from compaction.
#[derive(Debug)]
pub struct Export {
    state: Arc<State>,
    header: Header,
    generation: u64,
    _pin: RevisionPin,
    buffered: VecDeque<Record>,
    next: ExportCursor,
}

#[derive(Debug)]
enum ExportCursor {
    Key(Key),
    End,
}

impl Export {
    /// Returns the applied log index and term of the export.
    pub fn applied(&self) -> (u64, u64) {
        (self.header.applied.index, self.header.applied.term)
    }

    /// Returns the Raft metadata last passed to [`State::advance`].
    pub fn membership(&self) -> Option<&Bytes> {
        self.header.membership.as_ref()
    }

    /// Returns the revision of the export.
    pub fn revision(&self) -> Revision {
        self.header.revision
    }

    fn read_batch(&mut self, from: &Key) -> Result<(), StateReplaced> {
        let state = self.state.clone();
        let contents = state.contents_of(self.generation)?;
        let all_keys = KeyRange { key: Bytes::new(), end: Bytes::from_static(&[0]) };
        for (visited, (key, history)) in contents.mvcc.histories(&all_keys, Some(from)).enumerate()
        {
            // A key with many versions ends the step early.
            if visited > 0 && self.buffered.len() >= READ_STEP {
                self.next = ExportCursor::Key(key.clone());
                return Ok(());
            }
            let versions = history.versions().iter();
            let versions = versions.take_while(|version| version.modified <= self.header.revision);
            self.buffered.extend(versions.map(Record::version));
        }
        self.next = ExportCursor::End;
        Ok(())
    }
}

impl Iterator for Export {
    type Item = Result<Record, StateReplaced>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.buffered.pop_front() {
                return Some(Ok(record));
            }
            let ExportCursor::Key(from) = std::mem::replace(&mut self.next, ExportCursor::End)
            else {
                return None;
            };
            if let Err(replaced) = self.read_batch(&from) {
                return Some(Err(replaced));
            }
        }
    }
}

impl State {
    /// Locks the contents for reading, or fails if they are no longer of this generation.
    pub(super) fn contents_of(
        &self,
        generation: u64,
    ) -> Result<RwLockReadGuard<'_, StateContents>, StateReplaced> {
        let contents = self.contents.read();
        if contents.generation == generation { Ok(contents) } else { Err(StateReplaced) }
    }

    /// Exports the current state record by record, for a snapshot.
    pub fn export(self: &Arc<Self>) -> Export {
        let contents = self.contents.read();
        self.export_of(&contents)
    }

    fn export_of(self: &Arc<Self>, contents: &StateContents) -> Export {
        let header = contents.header();
        Export {
            state: self.clone(),
            generation: contents.generation,
            _pin: contents.pins.pin(header.compact_revision),
            buffered: contents.non_version_records().into(),
            header,
            next: ExportCursor::Key(Key::new(&[])),
        }
    }

    /// Builds a state from the records (key, value) of an export, in any order.
    pub fn import<K: AsRef<[u8]>>(
        records: impl IntoIterator<Item = (K, Bytes)>,
    ) -> Result<Self, ImportError> {
        Ok(Self::from_contents(Import::from_records(records).contents()?))
    }

    /// Replaces the whole state with an imported one. Readers see either the old or the new state.
    /// Watchers resume from their position or are cancelled as compacted. Change tracking stops, so
    /// a checkpoint must restart with a full export.
    pub fn install(&self, import: Import) -> Result<(), ImportError> {
        let imported = import.contents()?;
        let old = {
            let mut contents = self.contents.write();
            let old = std::mem::replace(&mut *contents, imported);
            contents.mvcc.counts = old.mvcc.counts;
            contents.lease_counts = old.lease_counts;
            self.hub.reset(contents.mvcc.revision());
            self.publish_counters(&contents);
            old
        };
        // Free the many small allocations after releasing the lock.
        drop(old);
        Ok(())
    }

    /// Starts tracking changes. Call it right after importing the state from the checkpoint that
    /// will be updated.
    pub fn track(&self) {
        self.contents.write().track();
    }

    /// Returns the approximate size of what [`State::take_dirty`] would return, or 0 if changes are
    /// not tracked.
    pub fn unsaved_bytes(&self) -> u64 {
        self.contents.read().dirty_bytes()
    }

    /// Returns the records that changed since the last call or since tracking started. Returns
    /// `None` if changes are not tracked, as after [`State::install`]; all records must then be
    /// written.
    pub fn take_dirty(self: &Arc<Self>) -> Option<StateChanges> {
        let mut contents = self.contents.write();
        let (tracker, buffered) = contents.take_tracked_changes()?;
        let (generation, from, to) =
            (contents.generation, tracker.revision, contents.mvcc.revision());
        let versions = VersionIter::after(self.clone(), generation, from, to);
        Some(StateChanges::capture(&contents, from, buffered, versions))
    }

    /// Returns all records for a new checkpoint, and atomically starts tracking changes for
    /// [`State::take_dirty`].
    pub fn take_all(self: &Arc<Self>) -> StateChanges {
        let mut contents = self.contents.write();
        contents.track();
        let (generation, floor, to) =
            (contents.generation, contents.mvcc.compact_revision(), contents.mvcc.revision());
        let versions = VersionIter::surviving(self.clone(), generation, floor, to);
        StateChanges::capture(&contents, floor, contents.non_version_records(), versions)
    }
}

/// Collects the records of an export, in any order.
#[derive(Debug)]
pub struct Import(Result<StateBuilder, ImportError>);

impl Import {
    /// Creates an empty import.
    pub fn new() -> Self {
        Self(Ok(StateBuilder::default()))
    }

    /// Creates an import from all records at once.
    pub fn from_records<K: AsRef<[u8]>>(records: impl IntoIterator<Item = (K, Bytes)>) -> Self {
        let mut import = Self::new();
        for (key, value) in records {
            import.add(key.as_ref(), &value);
        }
        import
    }

    /// Adds one record. Any error is reported when the import is finished.
    pub fn add(&mut self, key: &[u8], value: &Bytes) {
        let Ok(builder) = &mut self.0 else { return };
        match parse(key, value) {
            Ok(record) => builder.add(record),
            Err(source) => {
                self.0 = Err(ImportError::Record { key: hex::encode(key), source });
            }
        }
    }

    fn contents(self) -> Result<StateContents, ImportError> {
        self.0?.contents()
    }
}

impl Default for Import {
    fn default() -> Self {
        Self::new()
    }
}

/// Builds a state from decoded records, in any order.
#[derive(Debug)]
pub struct StateBuilder {
    contents: StateContents,
    restore: MvccBuilder,
    header: Option<Header>,
}

impl Default for StateBuilder {
    fn default() -> Self {
        Self { contents: StateContents::new(), restore: MvccBuilder::default(), header: None }
    }
}

impl StateBuilder {
    /// Adds one decoded record.
    pub fn add(&mut self, record: DecodedRecord) {
        let contents = &mut self.contents;
        match record {
            DecodedRecord::Header(header) => self.header = Some(header),
            DecodedRecord::Version(key, meta, value) => self.restore.add(&key, meta, &value),
            DecodedRecord::Lease(id, lease) => contents.leases.restore(id, lease),
            DecodedRecord::Member(member) => {
                contents.members.insert(member.id, member);
            }
            DecodedRecord::Alarm(member, kind) => {
                contents.alarms.insert((member, kind));
            }
            DecodedRecord::Auth(auth) => contents.auth = *auth,
            DecodedRecord::System(name, value) => {
                contents.system.insert(name, value);
            }
        }
    }

    /// Returns the state, or fails if the records are inconsistent.
    pub fn finish(self) -> Result<State, ImportError> {
        self.contents().map(State::from_contents)
    }

    fn contents(self) -> Result<StateContents, ImportError> {
        let Self { mut contents, restore, header } = self;
        let header = header.ok_or(ImportError::NoHeader)?;
        contents.applied = header.applied;
        contents.membership = header.membership;
        contents.mvcc = restore
            .finish(header.revision, header.compact_revision, &mut contents.leases)
            .map_err(|error: InconsistentVersions| ImportError::Contradiction(error.to_string()))?;
        Ok(contents)
    }
}
