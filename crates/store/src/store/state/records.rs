//! The state as key-value records, the form used in checkpoints and snapshots. The first byte of a
//! key gives the record type.
//!
//! | key                    | value                                              |
//! |------------------------|----------------------------------------------------|
//! | `h`                    | revision, compaction, applied entry, membership    |
//! | `v` revision(8) sub(4) | one version of a key                               |
//! | `l` ID(8)              | a lease; its keys are derived from the versions    |
//! | `m` ID(8)              | a member                                           |
//! | `a` member(8) kind(1)  | an alarm                                           |
//! | `s` name               | a system record                                    |
//! | `u`                    | users, roles and permissions; absent until changed |
//!
//! Integers in keys are big-endian, so that versions sort in revision order.

use bytes::Bytes;

use super::super::auth::Auth;
use super::super::codec::wire::{Reader, Writer};
use super::super::codec::{CodecError, read_member, write_member};
use super::super::lease::Lease;
use super::super::mvcc::{RemovedVersion, Version, VersionMeta};
use super::super::types::{AlarmKind, LeaseId, MemberId, MemberRecord, Revision};
pub use super::contents::AppliedPosition;

/// One record of the state, or its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key, which is opaque to the storage layer.
    pub key: Vec<u8>,
    /// The value; `None` deletes. Never `None` in an export.
    pub value: Option<Bytes>,
}

/// The global metadata of a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The latest revision.
    pub revision: Revision,
    /// The revision of the last compaction, or -1 if there was none.
    pub compact_revision: Revision,
    /// The last applied log entry.
    pub applied: AppliedPosition,
    /// The Raft metadata stored with the state.
    pub membership: Option<Bytes>,
}

/// A decoded record.
#[derive(Debug, PartialEq, Eq)]
pub enum DecodedRecord {
    /// The global metadata of the state.
    Header(Header),
    /// A version of a key, and its value.
    Version(Bytes, VersionMeta, Bytes),
    /// A lease. Its keys are derived from the versions.
    Lease(LeaseId, Lease),
    /// A member.
    Member(MemberRecord),
    /// An active alarm.
    Alarm(MemberId, AlarmKind),
    /// A system record.
    System(String, Bytes),
    /// Users, roles and permissions.
    Auth(Box<Auth>),
}

fn tagged_key(tag: u8, number: u64) -> Vec<u8> {
    let mut key = vec![tag];
    key.extend_from_slice(&number.to_be_bytes());
    key
}

fn version_key(revision: Revision, sub: u32) -> Vec<u8> {
    let mut key = tagged_key(b'v', revision.cast_unsigned());
    key.extend_from_slice(&sub.to_be_bytes());
    key
}

impl Record {
    pub(super) fn header(header: &Header) -> Self {
        let mut out = Writer::with_capacity(64);
        out.signed(header.revision);
        out.signed(header.compact_revision);
        out.unsigned(header.applied.index);
        out.unsigned(header.applied.term);
        out.byte(u8::from(header.membership.is_some()));
        out.bytes(header.membership.as_deref().unwrap_or_default());
        Self { key: vec![b'h'], value: Some(out.finish()) }
    }

    pub(super) fn version(version: &Version) -> Self {
        let (key, value) = (version.key(), version.value());
        let mut out = Writer::with_capacity(key.len() + value.len() + 24);
        out.bytes(key);
        out.signed(version.number);
        out.signed(version.created);
        out.signed(version.lease);
        out.bytes(value);
        Self { key: version_key(version.modified, version.sub), value: Some(out.finish()) }
    }

    pub(super) fn removed_version(removed: RemovedVersion) -> Self {
        Self { key: version_key(removed.revision, removed.sub), value: None }
    }

    pub(super) fn lease(id: LeaseId, lease: Option<&Lease>) -> Self {
        let value = lease.map(|lease| {
            let mut out = Writer::with_capacity(16);
            out.signed(lease.ttl);
            out.signed(lease.remaining);
            out.finish()
        });
        Self { key: tagged_key(b'l', id.cast_unsigned()), value }
    }

    pub(super) fn member(id: MemberId, member: Option<&MemberRecord>) -> Self {
        let value = member.map(|member| {
            let mut out = Writer::with_capacity(64);
            write_member(&mut out, member);
            out.finish()
        });
        Self { key: tagged_key(b'm', id), value }
    }

    pub(super) fn alarm(member: MemberId, kind: AlarmKind, is_active: bool) -> Self {
        let mut key = tagged_key(b'a', member);
        key.push(match kind {
            AlarmKind::NoSpace => 0,
            AlarmKind::Corrupt => 1,
        });
        Self { key, value: is_active.then(Bytes::new) }
    }

    /// Builds the auth record. Returns `None` only if memory for the encoding is unavailable.
    pub(super) fn auth(auth: &Auth) -> Option<Self> {
        Some(Self { key: vec![b'u'], value: Some(auth.encode()?) })
    }

    pub(super) fn system(name: &str, value: Option<&Bytes>) -> Self {
        let mut key = vec![b's'];
        key.extend_from_slice(name.as_bytes());
        Self { key, value: value.cloned() }
    }
}

/// Decodes a record. Its contents are copied out of the larger source buffer, except for the key
/// and value of a version.
pub(super) fn parse(key: &[u8], value: &Bytes) -> Result<DecodedRecord, CodecError> {
    let (tag, rest) = key.split_first().ok_or(CodecError::Truncated)?;
    let mut key = Reader::new(Bytes::copy_from_slice(rest));
    let mut value = Reader::new(value.clone());
    let record = match tag {
        b'h' => DecodedRecord::Header(read_header(&mut value)?),
        b'v' => {
            let (modified, sub) = (key.fixed::<8>()?, key.fixed::<4>()?);
            read_version(i64::from_be_bytes(modified), u32::from_be_bytes(sub), &mut value)?
        }
        b'l' => {
            let id = i64::from_be_bytes(key.fixed()?);
            DecodedRecord::Lease(id, Lease::new(value.signed()?, value.signed()?))
        }
        b'm' => {
            let id = u64::from_be_bytes(key.fixed()?);
            let member = read_member(&mut value)?;
            if member.id != id {
                return Err(CodecError::Number);
            }
            DecodedRecord::Member(member)
        }
        b'a' => {
            let member = u64::from_be_bytes(key.fixed()?);
            let kind = match key.byte()? {
                0 => AlarmKind::NoSpace,
                1 => AlarmKind::Corrupt,
                other => return Err(CodecError::Tag(other)),
            };
            DecodedRecord::Alarm(member, kind)
        }
        b'u' => {
            let auth = Auth::decode(&value.rest()).ok_or(CodecError::Change)?;
            DecodedRecord::Auth(Box::new(auth))
        }
        b's' => DecodedRecord::System(key.rest_string()?, Bytes::copy_from_slice(&value.rest())),
        other => return Err(CodecError::Tag(*other)),
    };
    if key.remaining() > 0 || value.remaining() > 0 {
        return Err(CodecError::Trailing);
    }
    Ok(record)
}

fn read_header(value: &mut Reader) -> Result<Header, CodecError> {
    let revision = value.signed()?;
    let compact_revision = value.signed()?;
    let applied = AppliedPosition { index: value.unsigned()?, term: value.unsigned()? };
    let has_membership = value.byte()? == 1;
    let membership = Bytes::copy_from_slice(&value.bytes()?);
    Ok(Header {
        revision,
        compact_revision,
        applied,
        membership: has_membership.then_some(membership),
    })
}

fn read_version(
    modified: Revision,
    sub: u32,
    value: &mut Reader,
) -> Result<DecodedRecord, CodecError> {
    let key = value.bytes()?;
    let (number, created, lease) = (value.signed()?, value.signed()?, value.signed()?);
    let value = value.bytes()?;
    Ok(DecodedRecord::Version(key, VersionMeta { modified, sub, created, number, lease }, value))
}
