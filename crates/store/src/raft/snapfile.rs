//! Writes the state to a snapshot file and reads it back.
//!
//! Each record in the file consists of the key length (u32, little endian), the key and the value.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf, Bytes};

use super::entry::log_id;
use super::machine::RaftMetadata;
use super::types::SnapshotMeta;
use crate::store::snapshot::{SnapshotHeader, SnapshotInfo, SnapshotReader, SnapshotWriter};
use crate::store::state::{Export, Import, Record, State, StateChecker, StateSummary};
use crate::store::types::{ClusterId, MemberId};

/// Writes the records of `export` to a new file, then syncs and verifies it.
pub fn write(path: &Path, cluster: ClusterId, export: Export) -> io::Result<SnapshotInfo> {
    let (applied_index, term) = export.applied();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let header = SnapshotHeader {
        cluster_id: cluster,
        revision: export.revision(),
        applied_index,
        term,
        created_unix_ms: i64::try_from(now.as_millis()).unwrap_or(i64::MAX),
        membership: export.membership().cloned().unwrap_or_default(),
    };
    let mut writer = SnapshotWriter::create(path, header)?;
    let mut bytes = Vec::new();
    for record in export {
        encode(&record.map_err(io::Error::other)?, &mut bytes);
        writer.record(&bytes)?;
    }
    Ok(writer.finish()?)
}

/// Loads the records from `reader` into `state`. On error the state is unchanged.
pub(crate) fn read<F: std::borrow::Borrow<std::fs::File>>(
    reader: SnapshotReader<F>,
    state: &Arc<State>,
) -> io::Result<()> {
    let mut import = Import::new();
    for record in reader {
        let (key, value) = decode(record?)?;
        import.add(&key, &value);
    }
    state.install(import).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Validates a whole file as a restore would, using little memory: the hash, the records, and that
/// they form a state of the cluster named in the header. Retains the system records named in
/// `wanted`.
///
/// # Errors
/// Returns [`io::ErrorKind::InvalidData`] with a user-facing message if the file is invalid.
pub fn check<F: std::borrow::Borrow<std::fs::File>>(
    mut reader: SnapshotReader<F>,
    wanted: &[&str],
) -> io::Result<(SnapshotInfo, StateSummary)> {
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let mut checker = StateChecker::wanting(wanted);
    while let Some(record) = reader.next_record()? {
        let (key, value) = decode(record)?;
        checker.add(&key, &value).map_err(|error| invalid(k3sup_rs_core::error::chain(&error)))?;
    }
    let summary = checker.finish().map_err(|error| invalid(k3sup_rs_core::error::chain(&error)))?;
    let info = reader.info().clone();
    if summary.revision != info.header.revision {
        let (header_revision, data_revision) = (info.header.revision, summary.revision);
        return Err(invalid(format!(
            "the header specifies revision {header_revision}, but the data has revision {data_revision}"
        )));
    }
    meta(&info.header)?;
    Ok((info, summary))
}

/// Builds openraft's snapshot metadata from a header.
pub(crate) fn meta(header: &SnapshotHeader) -> io::Result<SnapshotMeta> {
    if header.membership.is_empty() {
        return Ok(SnapshotMeta::default());
    }
    let metadata: RaftMetadata = postcard::from_bytes(&header.membership)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(SnapshotMeta {
        last_log_id: Some(log_id(header.term, header.applied_index)),
        last_membership: metadata.membership,
    })
}

/// The member IDs of a cluster, grouped by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipSummary {
    /// The voting members.
    pub voters: Vec<MemberId>,
    /// The non-voting members.
    pub learners: Vec<MemberId>,
    /// The removed members.
    pub removed: Vec<MemberId>,
}

/// Decodes the membership stored in a state.
pub fn membership_summary(membership: Option<&Bytes>) -> io::Result<MembershipSummary> {
    let Some(bytes) = membership else { return Ok(MembershipSummary::default()) };
    let metadata: RaftMetadata = postcard::from_bytes(bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let membership = metadata.membership.membership();
    Ok(MembershipSummary {
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        removed: metadata.removed.into_iter().collect(),
    })
}

fn encode(record: &Record, buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.extend_from_slice(&u32::try_from(record.key.len()).unwrap_or(u32::MAX).to_le_bytes());
    buffer.extend_from_slice(&record.key);
    buffer.extend_from_slice(record.value.as_deref().unwrap_or_default());
}

fn decode(mut record: Bytes) -> io::Result<(Bytes, Bytes)> {
    let too_short_error =
        || io::Error::new(io::ErrorKind::InvalidData, "a snapshot record is too short");
    if record.len() < 4 {
        return Err(too_short_error());
    }
    let length = usize::try_from(record.get_u32_le()).unwrap_or(usize::MAX);
    if record.len() < length {
        return Err(too_short_error());
    }
    let key = record.split_to(length);
    Ok((key, record))
}
