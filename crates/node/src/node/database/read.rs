//! Loads the state from an etcd database. The file is untrusted: anything that etcd would not write
//! is rejected.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use k3sup_rs_core::limits::LEASE_TTL_SECONDS_MAX;
use k3sup_rs_store::raft::reset::LoadedState;
use k3sup_rs_store::rpc::convert;
use k3sup_rs_store::rpc::pb::{etcdserverpb, mvccpb};
use k3sup_rs_store::store::auth::{Auth, User};
use k3sup_rs_store::store::bolt::Database;
use k3sup_rs_store::store::lease::Lease;
use k3sup_rs_store::store::mvcc::VersionMeta;
use k3sup_rs_store::store::state::{AppliedPosition, DecodedRecord, Header, StateBuilder};
use k3sup_rs_store::store::types::{ClusterId, MemberRecord, Revision};

use super::schema::{self, LeaseRecord, RoleRecord, UserRecord};
use super::{DatabaseError, HashCheck, find_extent};

/// The largest accepted number, which leaves headroom for future terms and log entries.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Reads a whole database: keys with all their revisions, leases, users and alarms. Only the IDs of
/// the members are kept, so that a reset knows which ones to remove. Blocks on disk I/O.
pub(crate) fn load(file: &File, check: HashCheck) -> Result<LoadedState, DatabaseError> {
    let extent = find_extent(file, check)?;
    let mut database = Database::open(file, extent.bytes)?;
    let mut loader = DatabaseLoader::new();
    let mut has_keys = false;
    for bucket in database.buckets()? {
        let name = std::str::from_utf8(&bucket.name).unwrap_or_default();
        let handler: PairHandler = match name {
            schema::KEY => DatabaseLoader::load_key,
            schema::META => DatabaseLoader::load_meta,
            schema::LEASE => DatabaseLoader::load_lease,
            schema::ALARM => DatabaseLoader::load_alarm,
            schema::MEMBERS => DatabaseLoader::load_member,
            schema::AUTH => DatabaseLoader::auth,
            schema::USERS => DatabaseLoader::load_user,
            schema::ROLES => DatabaseLoader::load_role,
            schema::K3SUP => DatabaseLoader::load_k3sup_record,
            _ => continue,
        };
        has_keys |= name == schema::KEY;
        database.pairs(&bucket, |key, value| handler(&mut loader, key, value))?;
    }
    if !has_keys {
        return Err(DatabaseError::NoKeys);
    }
    loader.finish()
}

/// Creates the error for an invalid entry in `bucket`.
fn content_error(bucket: &'static str, reason: impl Into<String>) -> DatabaseError {
    DatabaseError::Content { bucket, why: reason.into() }
}

fn number(bucket: &'static str, value: &[u8]) -> Result<u64, DatabaseError> {
    let bytes =
        value.try_into().map_err(|_| content_error(bucket, "a number is not eight bytes long"))?;
    Ok(u64::from_be_bytes(bytes))
}

/// Decodes `value` as exactly one protobuf message.
fn message<M: prost::Message + Default>(
    bucket: &'static str,
    value: &[u8],
) -> Result<M, DatabaseError> {
    M::decode(value).map_err(|error| content_error(bucket, error.to_string()))
}

fn text(bucket: &'static str, bytes: Vec<u8>) -> Result<String, DatabaseError> {
    String::from_utf8(bytes).map_err(|_| content_error(bucket, "a name is not UTF-8"))
}

/// A handler for one key-value pair of a bucket.
type PairHandler = fn(&mut DatabaseLoader, &[u8], &[u8]) -> Result<(), DatabaseError>;

/// The partial state built while reading a database.
struct DatabaseLoader {
    builder: StateBuilder,
    auth: Auth,
    /// The newest revision of any key, or 1 if there are no keys, as in etcd.
    revision: Revision,
    compact_revision: Revision,
    applied: AppliedPosition,
    cluster: ClusterId,
}

impl DatabaseLoader {
    fn new() -> Self {
        Self {
            builder: StateBuilder::default(),
            auth: Auth::default(),
            revision: 1,
            compact_revision: -1,
            applied: AppliedPosition::default(),
            cluster: 0,
        }
    }

    fn load_key(&mut self, revision_key: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let key_error = |reason: &str| content_error(schema::KEY, reason);
        let (modified, sub, is_tombstone) = schema::parse_revision(revision_key)
            .ok_or_else(|| key_error("a key is not a revision"))?;
        self.revision = self.revision.max(modified);
        // `etcdutl snapshot restore --bump-revision` leaves a revision without a pair.
        if value.is_empty() {
            return Ok(());
        }
        let pair: mvccpb::KeyValue = message(schema::KEY, value)?;
        if is_tombstone {
            let version_meta = VersionMeta::tombstone(modified, sub);
            self.builder.add(DecodedRecord::Version(pair.key, version_meta, Bytes::new()));
            return Ok(());
        }
        let is_consistent = pair.mod_revision == modified
            && (1..=modified).contains(&pair.create_revision)
            && (1..=modified).contains(&pair.version);
        if !is_consistent {
            return Err(key_error(&format!(
                "revision {modified} holds an entry of another revision"
            )));
        }
        let version_meta = VersionMeta {
            modified,
            sub,
            created: pair.create_revision,
            number: pair.version,
            lease: pair.lease,
        };
        self.builder.add(DecodedRecord::Version(pair.key, version_meta, pair.value));
        Ok(())
    }

    fn load_meta(&mut self, name: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let bounded = |value| {
            let number = number(schema::META, value)?;
            if number <= NUMBER_MAX {
                Ok(number)
            } else {
                Err(content_error(schema::META, "a number is out of range"))
            }
        };
        match std::str::from_utf8(name).unwrap_or_default() {
            schema::INDEX => self.applied.index = bounded(value)?,
            schema::TERM => self.applied.term = bounded(value)?,
            // etcd would finish a scheduled compaction at startup, so treat it as finished.
            schema::COMPACT_FINISHED | schema::COMPACT_SCHEDULED => {
                let (revision, ..) = schema::parse_revision(value)
                    .ok_or_else(|| content_error(schema::META, "a compaction has no revision"))?;
                if revision > 0 {
                    self.compact_revision = self.compact_revision.max(revision);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn load_lease(&mut self, _: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let LeaseRecord { id, ttl, remaining } = message(schema::LEASE, value)?;
        let seconds = 0..=LEASE_TTL_SECONDS_MAX;
        if id == 0 || !seconds.contains(&ttl) || !seconds.contains(&remaining) {
            return Err(content_error(
                schema::LEASE,
                format!("lease {id:x} has an invalid ID, TTL ({ttl} seconds) or remaining time"),
            ));
        }
        self.builder.add(DecodedRecord::Lease(id, Lease::new(ttl, remaining)));
        Ok(())
    }

    fn load_alarm(&mut self, key: &[u8], _: &[u8]) -> Result<(), DatabaseError> {
        let alarm: etcdserverpb::AlarmMember = message(schema::ALARM, key)?;
        if let Some(kind) = convert::alarm_kind(alarm.alarm()) {
            self.builder.add(DecodedRecord::Alarm(alarm.member_id, kind));
        }
        Ok(())
    }

    fn load_member(&mut self, key: &[u8], _: &[u8]) -> Result<(), DatabaseError> {
        let id = std::str::from_utf8(key).ok().and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let id = id.ok_or_else(|| content_error(schema::MEMBERS, "a member has an invalid ID"))?;
        self.builder.add(DecodedRecord::Member(MemberRecord { id, ..MemberRecord::default() }));
        Ok(())
    }

    fn auth(&mut self, name: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        match std::str::from_utf8(name).unwrap_or_default() {
            schema::AUTH_ENABLED => self.auth.enabled = value == [1],
            schema::AUTH_REVISION => {
                self.auth.revision = number(schema::AUTH, value)?.clamp(1, NUMBER_MAX);
            }
            _ => {}
        }
        Ok(())
    }

    fn load_user(&mut self, _: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let user: UserRecord = message(schema::USERS, value)?;
        let has_password = !user.options.is_some_and(|options| options.no_password);
        let password = text(schema::USERS, user.password)?;
        let password = has_password.then_some(password);
        let roles = user.roles.into_iter().collect();
        self.auth.users.insert(text(schema::USERS, user.name)?, User { password, roles });
        Ok(())
    }

    fn load_role(&mut self, _: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let role: RoleRecord = message(schema::ROLES, value)?;
        let permissions: Option<Vec<_>> =
            role.permissions.into_iter().map(convert::permission).collect();
        let mut permissions = permissions
            .ok_or_else(|| content_error(schema::ROLES, "a permission has an unknown type"))?;
        permissions.sort_by(|one, other| one.range.key.cmp(&other.range.key));
        self.auth.roles.insert(text(schema::ROLES, role.name)?, permissions);
        Ok(())
    }

    fn load_k3sup_record(&mut self, key: &[u8], value: &[u8]) -> Result<(), DatabaseError> {
        let key = text(schema::K3SUP, key.to_vec())?;
        if key == schema::K3SUP_CLUSTER {
            self.cluster = number(schema::K3SUP, value)?;
        } else if let Some(name) = key.strip_prefix(schema::K3SUP_SYSTEM) {
            let value = Bytes::copy_from_slice(value);
            self.builder.add(DecodedRecord::System(name.to_owned(), value));
        }
        Ok(())
    }

    fn finish(mut self) -> Result<LoadedState, DatabaseError> {
        self.builder.add(DecodedRecord::Auth(Box::new(self.auth)));
        // As in etcd, the revision is at least the compacted revision.
        let revision = self.revision.max(self.compact_revision);
        let compact_revision = self.compact_revision;
        let term = self.applied.term;
        let header = Header { revision, compact_revision, applied: self.applied, membership: None };
        self.builder.add(DecodedRecord::Header(header));
        let state = Arc::new(self.builder.finish()?);
        Ok(LoadedState { state, cluster: self.cluster, term })
    }
}
