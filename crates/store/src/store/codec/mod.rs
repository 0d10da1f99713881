//! The encoding of a [`Command`] in the Raft log and of an [`Outcome`] between members.
//!
//! A command consists of a version byte, a tag and its fields. Decoding does not copy: keys and
//! values are slices of the input. Invalid input produces an error, never a panic. This module is
//! independent of Raft.

mod ops;
#[cfg(test)]
mod tests;
pub(super) mod wire;

use bytes::Bytes;

use self::wire::{Reader, Writer};
use super::types::{AlarmKind, Caller, Command, MemberRecord, Outcome};

/// The format version, stored as the first byte of an encoded command.
const VERSION: u8 = 1;

mod tag {
    pub(super) const PUT: u8 = 1;
    pub(super) const DELETE_RANGE: u8 = 2;
    pub(super) const TXN: u8 = 3;
    pub(super) const COMPACT: u8 = 4;
    pub(super) const LEASE_GRANT: u8 = 5;
    pub(super) const LEASE_REVOKE: u8 = 6;
    pub(super) const LEASE_CHECKPOINT: u8 = 7;
    pub(super) const ALARM: u8 = 8;
    pub(super) const MEMBER_PUT: u8 = 9;
    pub(super) const MEMBER_DELETE: u8 = 10;
    pub(super) const SYSTEM_PUT: u8 = 11;
    pub(super) const AUTH: u8 = 12;
    pub(super) const AS: u8 = 13;
}

/// A failure to decode a command or an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input is truncated, or a length points past its end.
    #[error("the record is truncated")]
    Truncated,
    /// Bytes are left after the last field.
    #[error("unexpected bytes follow the end of the record")]
    Trailing,
    /// Written by a release that this one does not understand.
    #[error("record format version {0} is not known to this release")]
    Version(u8),
    /// No such command or field value.
    #[error("the record has tag {0}, which is not known to this release")]
    Tag(u8),
    /// A number has more than 64 bits.
    #[error("a number is out of range")]
    Number,
    /// A string is not valid UTF-8.
    #[error("a string in the record is not valid UTF-8")]
    Text,
    /// Transactions are nested more deeply than any client is allowed to.
    #[error("transactions are nested too deeply")]
    Depth,
    /// A change to users or roles cannot be decoded.
    #[error("cannot decode the change to users or roles")]
    Change,
    /// The outcome cannot be encoded or decoded.
    #[error("cannot encode or decode the result of a forwarded command")]
    Outcome,
}

/// Encodes `command`.
pub fn encode(command: &Command) -> Bytes {
    let mut out = Writer::with_capacity(size_hint(command));
    out.byte(VERSION);
    write_command(&mut out, command);
    out.finish()
}

fn write_command(out: &mut Writer, command: &Command) {
    match command {
        Command::Put(put) => {
            out.byte(tag::PUT);
            ops::write_put(out, put);
        }
        Command::DeleteRange(delete) => {
            out.byte(tag::DELETE_RANGE);
            ops::write_delete(out, delete);
        }
        Command::Txn(txn) => {
            out.byte(tag::TXN);
            ops::write_txn(out, txn);
        }
        Command::Compact { revision } => {
            out.byte(tag::COMPACT);
            out.signed(*revision);
        }
        Command::LeaseGrant { id, ttl } => {
            out.byte(tag::LEASE_GRANT);
            out.signed(*id);
            out.signed(*ttl);
        }
        Command::LeaseRevoke { id } => {
            out.byte(tag::LEASE_REVOKE);
            out.signed(*id);
        }
        Command::LeaseCheckpoint { remaining } => {
            out.byte(tag::LEASE_CHECKPOINT);
            out.len(remaining.len());
            for (id, seconds) in remaining {
                out.signed(*id);
                out.signed(*seconds);
            }
        }
        Command::Alarm { active, member, kind } => {
            out.byte(tag::ALARM);
            out.byte(u8::from(*active));
            out.unsigned(*member);
            out.byte(match kind {
                AlarmKind::NoSpace => 0,
                AlarmKind::Corrupt => 1,
            });
        }
        Command::MemberPut(member) => {
            out.byte(tag::MEMBER_PUT);
            write_member(out, member);
        }
        Command::MemberDelete { id } => {
            out.byte(tag::MEMBER_DELETE);
            out.unsigned(*id);
        }
        Command::SystemPut { key, value, expect } => {
            write_system_put(out, key, value.as_ref(), expect.as_ref());
        }
        Command::Auth(change) => {
            out.byte(tag::AUTH);
            // This cannot fail: it writes to memory, and every change is serializable.
            out.bytes(&postcard::to_vec(change).unwrap_or_default());
        }
        Command::As { caller, command } => {
            out.byte(tag::AS);
            out.bytes(caller.user.as_bytes());
            out.unsigned(caller.revision);
            write_command(out, command);
        }
    }
}

fn write_system_put(
    out: &mut Writer,
    key: &str,
    value: Option<&Bytes>,
    expect: Option<&Option<Bytes>>,
) {
    out.byte(tag::SYSTEM_PUT);
    out.bytes(key.as_bytes());
    write_optional(out, value);
    match expect {
        None => out.byte(0),
        Some(expected) => {
            out.byte(1);
            write_optional(out, expected.as_ref());
        }
    }
}

/// Decodes the output of [`encode`]. Keys and values are slices of `input` and keep it alive.
pub fn decode(input: Bytes) -> Result<Command, CodecError> {
    let mut reader = Reader::new(input);
    let version = reader.byte()?;
    if version != VERSION {
        return Err(CodecError::Version(version));
    }
    let command = match reader.byte()? {
        tag::AS => {
            let caller = Caller { user: reader.string()?, revision: reader.unsigned()? };
            let tag = reader.byte()?;
            Command::As { caller, command: Box::new(read_command(tag, &mut reader)?) }
        }
        tag => read_command(tag, &mut reader)?,
    };
    if reader.remaining() > 0 {
        return Err(CodecError::Trailing);
    }
    Ok(command)
}

/// Encodes an outcome for the member that forwarded the command.
pub fn encode_outcome(outcome: &Outcome) -> Result<Vec<u8>, CodecError> {
    postcard::to_vec(outcome).map_err(|_| CodecError::Outcome)
}

/// Decodes the output of [`encode_outcome`].
pub fn decode_outcome(input: &[u8]) -> Result<Outcome, CodecError> {
    postcard::from_bytes(input).map_err(|_| CodecError::Outcome)
}

fn read_command(tag: u8, reader: &mut Reader) -> Result<Command, CodecError> {
    Ok(match tag {
        tag::PUT => Command::Put(ops::read_put(reader)?),
        tag::DELETE_RANGE => Command::DeleteRange(ops::read_delete(reader)?),
        tag::TXN => Command::Txn(ops::read_txn(reader, 0)?),
        tag::COMPACT => Command::Compact { revision: reader.signed()? },
        tag::LEASE_GRANT => Command::LeaseGrant { id: reader.signed()?, ttl: reader.signed()? },
        tag::LEASE_REVOKE => Command::LeaseRevoke { id: reader.signed()? },
        tag::LEASE_CHECKPOINT => {
            let count = reader.len()?;
            let mut remaining = Vec::with_capacity(count);
            for _ in 0..count {
                remaining.push((reader.signed()?, reader.signed()?));
            }
            Command::LeaseCheckpoint { remaining }
        }
        tag::ALARM => Command::Alarm {
            active: read_bool(reader)?,
            member: reader.unsigned()?,
            kind: match reader.byte()? {
                0 => AlarmKind::NoSpace,
                1 => AlarmKind::Corrupt,
                other => return Err(CodecError::Tag(other)),
            },
        },
        tag::MEMBER_PUT => Command::MemberPut(read_member(reader)?),
        tag::MEMBER_DELETE => Command::MemberDelete { id: reader.unsigned()? },
        tag::SYSTEM_PUT => Command::SystemPut {
            key: reader.string()?,
            value: read_optional(reader)?,
            expect: if read_bool(reader)? { Some(read_optional(reader)?) } else { None },
        },
        tag::AUTH => {
            let change = postcard::from_bytes(&reader.bytes()?);
            Command::Auth(change.map_err(|_| CodecError::Change)?)
        }
        other => return Err(CodecError::Tag(other)),
    })
}

fn read_bool(reader: &mut Reader) -> Result<bool, CodecError> {
    match reader.byte()? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(CodecError::Tag(other)),
    }
}

fn write_optional(out: &mut Writer, value: Option<&Bytes>) {
    match value {
        None => out.byte(0),
        Some(value) => {
            out.byte(1);
            out.bytes(value);
        }
    }
}

fn read_optional(reader: &mut Reader) -> Result<Option<Bytes>, CodecError> {
    Ok(if read_bool(reader)? { Some(reader.bytes()?) } else { None })
}

/// Appends a member's record.
pub(super) fn write_member(out: &mut Writer, member: &MemberRecord) {
    out.unsigned(member.id);
    out.bytes(member.name.as_bytes());
    for urls in [&member.peer_urls, &member.client_urls] {
        out.len(urls.len());
        for url in urls {
            out.bytes(url.as_bytes());
        }
    }
}

/// Reads a member record.
pub(super) fn read_member(reader: &mut Reader) -> Result<MemberRecord, CodecError> {
    let read_urls = |reader: &mut Reader| -> Result<Vec<String>, CodecError> {
        let count = reader.len()?;
        (0..count).map(|_| reader.string()).collect()
    };
    Ok(MemberRecord {
        id: reader.unsigned()?,
        name: reader.string()?,
        peer_urls: read_urls(reader)?,
        client_urls: read_urls(reader)?,
    })
}

/// Estimates the encoded size, so that the buffer is allocated once.
fn size_hint(command: &Command) -> usize {
    const FIXED: usize = 32;
    match command {
        Command::Put(put) => FIXED + put.key.len() + put.value.len(),
        Command::DeleteRange(delete) => FIXED + delete.range.key.len() + delete.range.end.len(),
        Command::Txn(txn) => ops::txn_size_hint(txn),
        Command::SystemPut { key, value, .. } => {
            FIXED + key.len() + value.as_ref().map_or(0, Bytes::len)
        }
        Command::As { caller, command } => FIXED + caller.user.len() + size_hint(command),
        _ => FIXED,
    }
}
