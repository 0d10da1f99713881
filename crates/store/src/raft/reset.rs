//! Rebuilds a member's data offline for `--cluster-reset`, from a snapshot file or from the data
//! left after a quorum loss.
//!
//! [`load`] reads the state, the caller supplies the changes to make, and [`write()`] writes the
//! data for a member of the new cluster into a separate directory. Existing data is never moved or
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_core::member::LogEnd;

use super::config::peer_addresses;
use super::log::encode_vote;
use super::machine::RaftMetadata;
use super::snapshot::{SnapshotStore, snapshot_file_name};
use super::types::{MemberNode, Membership, Payload, StoredMembership, Vote};
use super::{entry, snapfile};
use crate::store::codec;
use crate::store::snapshot::SnapshotReader;
use crate::store::state::State;
use crate::store::types::{ClusterId, Command, MemberId, MemberRecord, Revision};
use crate::store::wal::{Wal, WalOptions};

/// The number of log bytes read at a time.
const READ_BYTES: usize = 8 * 1024 * 1024;

/// The source from which a state is loaded.
#[derive(Clone, Copy, Debug)]
pub enum ResetSource<'a> {
    /// An open snapshot file, and its path for error messages. The whole file is verified.
    Snapshot(&'a File, &'a Path),
    /// The store directory of a stopped member of the given cluster: its newest snapshot and all
    /// log entries. Applying an uncommitted entry is safe, because its proposer never received a
    /// result; no committed entry is lost.
    Data(&'a Path, ClusterId),
}

/// A loaded state and its origin.
#[derive(Debug)]
pub struct LoadedState {
    /// The state.
    pub state: Arc<State>,
    /// The cluster that the state belongs to, or 0 if unknown.
    pub cluster: ClusterId,
    /// The highest term found in the source.
    pub term: u64,
}

/// Reads a state. Blocks on disk I/O.
///
/// # Errors
/// Fails if the data is corrupt or there is a gap between the snapshot and the log.
pub fn load(source: ResetSource<'_>) -> io::Result<LoadedState> {
    match source {
        ResetSource::Snapshot(file, path) => {
            let state = Arc::new(State::new());
            let reader = SnapshotReader::over(file, path)?;
            let (cluster, term) = (reader.info().header.cluster_id, reader.info().header.term);
            snapfile::read(reader, &state)?;
            Ok(LoadedState { state, cluster, term })
        }
        ResetSource::Data(dir, cluster) => load_data(dir, cluster),
    }
}

fn load_data(dir: &Path, cluster: ClusterId) -> io::Result<LoadedState> {
    let state = Arc::new(State::new());
    let snapshot = SnapshotStore::open(&dir.join("snap"), cluster)?.newest_path();
    let mut next = 0;
    let mut term = 0;
    if let Some(path) = &snapshot {
        snapfile::read(SnapshotReader::open(path)?, &state)?;
        let (index, applied_term) = state.applied();
        (next, term) = (index + 1, applied_term);
    }
    let (wal, recovered) = Wal::open(&dir.join("wal"), WalOptions::default())?;
    if let Some(vote) = &recovered.vote {
        term = term.max(super::log::decode_vote(vote)?.leader_id.term);
    }
    let end = recovered.last_index.map_or(0, |last| last + 1);
    if end > next && recovered.first_index > next {
        let reason = format!(
            "the Raft log begins at entry {}, but the newest snapshot ends before entry \
                 {next}",
            recovered.first_index
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    while next < end {
        for (index, bytes) in wal.read(next..end, READ_BYTES)? {
            replay(&state, index, bytes)?;
            next = index + 1;
        }
    }
    wal.close()?;
    term = term.max(state.applied().1);
    Ok(LoadedState { state, cluster, term })
}

/// Returns the end of the log in `dir`, or `None` if there is no log. The log is first copied into
/// `scratch`, so a running member is not disturbed. Blocks on disk I/O.
pub fn log_end(dir: &Path, scratch: &Path) -> io::Result<Option<LogEnd>> {
    let wal = dir.join("wal");
    if !wal.is_dir() {
        return Ok(None);
    }
    let copy = tempfile::Builder::new().prefix(".log-").tempdir_in(scratch)?;
    for entry in std::fs::read_dir(&wal)? {
        let entry = entry?;
        let name = entry.file_name();
        if Path::new(&name).extension().is_some_and(|extension| extension == "wal") {
            std::fs::copy(entry.path(), copy.path().join(name))?;
        }
    }
    let (wal, recovered) = Wal::open(copy.path(), WalOptions::default())?;
    let end = match recovered.last_index {
        Some(index) => {
            let last = wal.read(index..index + 1, READ_BYTES)?.pop();
            last.map(|(index, bytes)| entry::decode(index, bytes))
                .transpose()?
                .map(|last| last.log_id)
        }
        // All entries are in the snapshot.
        None => recovered.purged.as_deref().map(super::log::decode_purged).transpose()?,
    };
    Ok(Some(end.map_or_else(LogEnd::default, |last| LogEnd {
        term: last.leader_id.term,
        index: last.index,
    })))
}

/// Applies an entry, as the state machine would.
fn replay(state: &State, index: u64, bytes: bytes::Bytes) -> io::Result<()> {
    let entry = entry::decode(index, bytes)?;
    let term = entry.log_id.leader_id.term;
    match entry.payload {
        Payload::Blank => state.advance(index, term, None),
        Payload::Membership(membership) => {
            let mut metadata = RaftMetadata::from_state(state)?.unwrap_or_default();
            metadata.apply_membership(entry.log_id, membership);
            state.advance(index, term, Some(metadata.encode()?));
        }
        Payload::Normal(proposal) => {
            let command = codec::decode(proposal.0).map_err(|error| {
                let reason = format!("log entry {index} cannot be applied: {error}");
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })?;
            // The outcome mattered only to the original proposer.
            drop(state.apply(index, term, command));
        }
    }
    Ok(())
}

/// Writes the data of member `local_id` of a new cluster into `dir`, which must be empty or
/// missing. The data is `loaded` with its members replaced by `members` and with `changes` applied;
/// apart from the vote, it is identical for all members. Returns the revision once the data is
/// durable.
///
/// # Errors
/// Fails if the data cannot be written or a change is rejected.
pub fn write(
    loaded: &LoadedState,
    dir: &Path,
    cluster: ClusterId,
    members: &[MemberRecord],
    local_id: MemberId,
    changes: Vec<Command>,
) -> io::Result<Revision> {
    let LoadedState { state, term, .. } = loaded;
    let term = (*term).max(1);
    let (mut index, _) = state.applied();
    let removed = state.members().into_iter().map(|member| Command::MemberDelete { id: member.id });
    let alarms = state.alarms().into_iter().map(|(member, kind)| Command::Alarm {
        active: false,
        member,
        kind,
    });
    let added = members.iter().cloned().map(Command::MemberPut);
    let commands: Vec<Command> = removed.chain(alarms).chain(added).chain(changes).collect();
    for command in commands {
        index += 1;
        state.apply(index, term, command).map_err(io::Error::other)?;
    }
    index += 1;
    let metadata = replace_membership(state, members, entry::log_id(term, index))?;
    state.advance(index, term, Some(metadata.encode()?));

    let snap = dir.join("snap");
    k3sup_rs_core::pki::files::create_private_directory(dir)?;
    k3sup_rs_core::pki::files::create_private_directory(&snap)?;
    let path = snap.join(snapshot_file_name(Some(entry::log_id(term, index))));
    let info = snapfile::write(&path, cluster, state.export())?;
    // Write an empty log with a vote in the snapshot's term, so that elections continue from that
    // term.
    let (wal, _) = Wal::open(&dir.join("wal"), WalOptions::default())?;
    let (result_sender, durable) = std::sync::mpsc::channel();
    let on_done = Box::new(move |result| drop(result_sender.send(result)));
    wal.save_vote(encode_vote(&Vote::new(term, local_id))?, on_done)?;
    durable.recv().map_err(io::Error::other)??;
    wal.close()?;
    Ok(info.header.revision)
}

/// Builds a membership with `members` as the only voters. All other previous members are marked as
/// removed, so their IDs cannot be reused.
fn replace_membership(
    state: &State,
    members: &[MemberRecord],
    log_id: super::types::LogId,
) -> io::Result<RaftMetadata> {
    let previous = RaftMetadata::from_state(state)?.unwrap_or_default();
    let node = |member: &MemberRecord| {
        let addresses = peer_addresses(&member.peer_urls).map_err(io::Error::other)?;
        Ok((member.id, MemberNode { addresses, name: member.name.clone(), promote: false }))
    };
    let nodes = members.iter().map(node).collect::<io::Result<BTreeMap<_, _>>>()?;
    let voters: BTreeSet<MemberId> = nodes.keys().copied().collect();
    let previous_ids = previous.membership.membership().nodes().map(|(id, _)| *id);
    let removed: BTreeSet<MemberId> = previous_ids.filter(|id| !voters.contains(id)).collect();
    let membership = Membership::new(vec![voters], nodes)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(RaftMetadata {
        membership: StoredMembership::new(Some(log_id), membership),
        removed: previous.removed.union(&removed).copied().collect(),
    })
}
