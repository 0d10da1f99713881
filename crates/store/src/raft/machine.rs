//! Implements openraft's state machine on [`State`], applying committed entries in order.
//!
//! The membership and the IDs of all removed members are stored with the state as opaque bytes, and
//! are included in its snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use serde::{Deserialize, Serialize};

use super::applied::AppliedIndexWriter;
use super::entry::log_id;
use super::leases::{LeaseChange, LeaseKeeper};
use super::log::LogStore;
use super::net::identity::PeerContext;
use super::snapshot::{SnapshotFile, SnapshotMaker, SnapshotStore};
use super::status::record_removed;
use super::types::{LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::codec;
use crate::store::state::State;
use crate::store::types::{Command, MemberId};

/// The maximum number of commands applied before responses are sent to their proposers.
const BATCH_MAX: usize = 256;

/// A state up to this size in bytes is snapshotted whenever openraft requests it.
const SMALL_STATE_BYTES: u64 = 16 * 1024 * 1024;

/// The Raft metadata stored with the state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RaftMetadata {
    /// The last applied membership.
    pub(crate) membership: StoredMembership,
    /// All members that were ever removed.
    pub(crate) removed: BTreeSet<MemberId>,
}

impl RaftMetadata {
    /// Reads the metadata from `state`. Returns `None` before the first entry is applied.
    pub(crate) fn from_state(state: &State) -> io::Result<Option<Self>> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let read = |bytes: Bytes| postcard::from_bytes(&bytes).map_err(invalid);
        state.membership().map(read).transpose()
    }

    /// Encodes the metadata for storage in the state.
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        Ok(postcard::to_vec(self).map_err(io::Error::other)?.into())
    }

    /// Applies a new membership and records the members that it removes.
    pub(crate) fn apply_membership(&mut self, log_id: LogId, membership: Membership) {
        let is_retained = |id: &MemberId| membership.get_node(id).is_some();
        let previous_nodes = self.membership.membership().nodes();
        let removed_ids: Vec<MemberId> =
            previous_nodes.map(|(id, _)| *id).filter(|id| !is_retained(id)).collect();
        self.removed.extend(removed_ids);
        self.membership = StoredMembership::new(Some(log_id), membership);
    }
}

/// The dependencies of the state machine.
pub(crate) struct StateMachineParts {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) state: Arc<State>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) log: LogStore,
    /// Receives the applied index.
    pub(crate) applied: AppliedIndexWriter,
    /// Receives lease changes.
    pub(crate) leases: Arc<LeaseKeeper>,
}

/// The state machine of one member.
pub(crate) struct StateMachine {
    parts: StateMachineParts,
    metadata: Option<RaftMetadata>,
}

/// Commands that are applied together.
#[derive(Default)]
struct ApplyBatch {
    commands: Vec<(u64, u64, Command)>,
    responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    /// The lease changes, each with the position of its command.
    leases: Vec<(usize, LeaseChange)>,
}

impl StateMachine {
    /// Creates a state machine from the current state.
    pub(crate) fn new(parts: StateMachineParts) -> io::Result<Self> {
        let mut machine = Self { parts, metadata: None };
        machine.reload()?;
        Ok(machine)
    }

    /// Reloads the Raft metadata from the state.
    fn reload(&mut self) -> io::Result<()> {
        self.metadata = RaftMetadata::from_state(&self.parts.state)?;
        self.publish_removed_members();
        self.parts.applied.advance_to(self.parts.state.applied_index());
        Ok(())
    }

    /// Notifies the network layer of removed members.
    fn publish_removed_members(&self) {
        let Some(metadata) = &self.metadata else { return };
        record_removed(&self.parts.context.roster, &metadata.removed);
        if metadata.removed.contains(&self.parts.context.id) {
            self.parts.context.removed.send_replace(true);
        }
    }

    /// Returns whether a snapshot is worthwhile now. openraft requests one after a fixed number of
    /// entries, but a snapshot contains the full state, so a large state waits until the log has
    /// grown to half its size. Otherwise the cost of filling a store would be quadratic in its
    /// size.
    fn wants_snapshot(&self) -> bool {
        let state = self.parts.state.size_bytes().total;
        state <= SMALL_STATE_BYTES
            || self.parts.log.entry_bytes() >= state / 2
            || self.parts.snapshots.is_requested()
            || self.parts.log.low_space().is_some()
    }

    fn flush(&self, batch: &mut ApplyBatch) {
        if batch.commands.is_empty() {
            return;
        }
        let outcomes = self.parts.state.apply_batch(batch.commands.drain(..));
        // Update the clock before responding, because a client may renew a new lease immediately.
        let succeeded = |position: &usize| outcomes.get(*position).is_some_and(Result::is_ok);
        self.parts
            .leases
            .apply_changes(batch.leases.drain(..).filter(|(position, _)| succeeded(position)));
        for (outcome, responder) in outcomes.into_iter().zip(batch.responders.drain(..)) {
            if let Some(responder) = responder {
                responder.send(Some(outcome));
            }
        }
    }

    fn add_entry(
        &mut self,
        batch: &mut ApplyBatch,
        (entry, responder): EntryResponder<TypeConfig>,
    ) -> io::Result<()> {
        let LogId { leader_id, index } = entry.log_id;
        let encoded_metadata = match entry.payload {
            EntryPayload::Normal(proposal) => {
                let command = codec::decode(proposal.0)
                    .map_err(|error| undecodable_entry_error(index, error))?;
                if let Some(change) = LeaseChange::from_command(&command) {
                    batch.leases.push((batch.commands.len(), change));
                }
                batch.commands.push((index, leader_id.term, command));
                batch.responders.push(responder);
                if batch.commands.len() >= BATCH_MAX {
                    self.flush(batch);
                }
                return Ok(());
            }
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                let metadata = self.metadata.get_or_insert_default();
                metadata.apply_membership(entry.log_id, membership);
                Some(metadata.encode()?)
            }
        };
        self.flush(batch);
        self.parts.state.advance(index, leader_id.term, encoded_metadata);
        self.publish_removed_members();
        if let Some(responder) = responder {
            responder.send(None);
        }
        Ok(())
    }
}

fn undecodable_entry_error(index: u64, error: codec::CodecError) -> io::Error {
    let reason = format!("log entry {index} cannot be applied: {error}");
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Returns the ID of the last entry applied to `state`. The first log entry, at index 0, is a
/// membership.
pub(crate) fn last_applied(state: &State, metadata: Option<&RaftMetadata>) -> Option<LogId> {
    let (index, term) = state.applied();
    metadata.map(|_| log_id(term, index))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotMaker;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = last_applied(&self.parts.state, self.metadata.as_ref());
        let membership = self.metadata.as_ref().map(|metadata| metadata.membership.clone());
        Ok((applied, membership.unwrap_or_default()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut batch = ApplyBatch::default();
        let mut result = Ok(());
        while let Some(entry) = entries.next().await {
            result = entry.and_then(|entry| self.add_entry(&mut batch, entry));
            if result.is_err() {
                break;
            }
        }
        self.flush(&mut batch);
        self.parts.applied.advance_to(self.parts.state.applied_index());
        result
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotMaker> {
        if force || self.wants_snapshot() { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotMaker {
        SnapshotMaker::new(self.parts.snapshots.clone(), self.parts.state.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        self.parts.snapshots.install(meta, snapshot, self.parts.state.clone()).await?;
        self.reload()
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>>>
    {
        Ok(self.parts.snapshots.current())
    }
}
