//! Recognises a data directory that etcd's own `snapshot restore` made and that no etcd has used.
//!
//! All its keys are in `snap/db`, and its log holds only the new cluster's members
//! (`etcdutl/snapshot/v3_snapshot.go`, `saveWALAndSnap`). Once etcd has run on it, the log can hold
//! writes that the database lacks.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use k3sup_rs_store::store::types::MemberRecord;
use prost::Message;

use super::data::EtcdMemberIdentity;

/// The name of the log's first segment.
const FIRST_SEGMENT: &str = "wal/0000000000000000-0000000000000000.wal";

/// The records of a restore fit in this many bytes. The rest of the segment is preallocated.
const LOG_BYTES_MAX: u64 = 1024 * 1024;

/// Record types (`server/storage/wal/wal.go`).
const METADATA_RECORD: i64 = 1;
const ENTRY_RECORD: i64 = 2;

/// `raftpb.EntryConfChange`.
const MEMBERSHIP_ENTRY: i32 = 1;

/// `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// `etcdserverpb.Metadata`.
#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// `raftpb.Entry`.
#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// `raftpb.ConfChange`, whose context is an [`AddedMember`] in JSON.
#[derive(Message)]
struct MembershipChange {
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

#[derive(serde::Deserialize)]
struct AddedMember {
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// Returns the identity that the restore gave to the member in `member_dir`, or `None` if the
/// directory is anything but an unused restore.
pub(super) fn restored_identity(member_dir: &Path) -> Option<EtcdMemberIdentity> {
    let count = |dir: &str, extension: &str| {
        let files = fs::read_dir(member_dir.join(dir)).into_iter().flatten().flatten();
        files.filter(|file| file.path().extension().is_some_and(|it| it == extension)).count()
    };
    if count("wal", "wal") != 1 || count("snap", "snap") != 1 {
        return None;
    }
    let mut log = Vec::new();
    let segment = File::open(member_dir.join(FIRST_SEGMENT)).ok()?;
    segment.take(LOG_BYTES_MAX).read_to_end(&mut log).ok()?;
    let (mut metadata, mut members) = (None, Vec::new());
    for record in records(&log)? {
        match record.kind {
            METADATA_RECORD => metadata = Metadata::decode(&*record.data).ok(),
            ENTRY_RECORD => members.push(added_member(&record.data)?),
            _ => {}
        }
    }
    let Metadata { member, cluster } = metadata?;
    let is_listed = members.iter().any(|listed| listed.id == member);
    is_listed.then(|| EtcdMemberIdentity::new(cluster, member, members))
}

/// Splits a segment into records. Each has a header of eight bytes: its length in the lower seven,
/// and the length of its padding in the last. A header of zeros ends the log.
fn records(mut log: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    loop {
        let (header, rest) = log.split_first_chunk()?;
        let header = u64::from_le_bytes(*header);
        if header == 0 {
            return Some(records);
        }
        let length = usize::try_from(header & (u64::MAX >> 8)).ok()?;
        let padding = usize::try_from((header >> 56) & 7).ok()?;
        records.push(Record::decode(rest.get(..length)?).ok()?);
        log = rest.get(length + padding..)?;
    }
}

/// Returns the member that an entry of the restore adds. A leader's entries have a later term.
fn added_member(entry: &[u8]) -> Option<MemberRecord> {
    let entry = Entry::decode(entry).ok()?;
    if entry.kind != MEMBERSHIP_ENTRY || entry.term != 1 {
        return None;
    }
    let context = MembershipChange::decode(&*entry.data).ok()?.context;
    let AddedMember { id, name, peer_urls } = serde_json::from_slice(&context).ok()?;
    Some(MemberRecord { id, name, peer_urls, client_urls: Vec::new() })
}
