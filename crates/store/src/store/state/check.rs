//! Validates that records form a consistent state without building it, so memory use stays small.
//!
//! System records are k3sup-rs's own data (nodes, cluster settings, bootstrap data), stored outside
//! etcd's key space.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::mvcc::{InconsistentVersions, VersionMeta};
use super::super::types::{MemberRecord, Revision};
use super::records::{DecodedRecord, Header, parse};
use super::transfer::ImportError;

/// A summary of a validated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateSummary {
    /// The store's revision.
    pub revision: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The members.
    pub members: Vec<MemberRecord>,
    /// The requested system records.
    pub system: BTreeMap<String, Bytes>,
}

/// Validates the records of an export one by one, in export order.
#[derive(Debug, Default)]
pub struct StateChecker {
    requested_names: BTreeSet<String>,
    header: Option<Header>,
    summary: StateSummary,
    leases: BTreeSet<i64>,
    /// Leases that the latest versions of keys are attached to.
    attached: BTreeSet<i64>,
    /// The latest version of the key that is being read.
    latest: Option<(Bytes, VersionMeta)>,
    /// The latest revision of any version.
    newest: Revision,
}

impl StateChecker {
    /// Creates a checker that retains the named system records.
    pub fn wanting(names: &[&str]) -> Self {
        Self {
            requested_names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Self::default()
        }
    }

    /// Validates one record.
    pub fn add(&mut self, key: &[u8], value: &Bytes) -> Result<(), ImportError> {
        let record = parse(key, value)
            .map_err(|source| ImportError::Record { key: hex::encode(key), source })?;
        match record {
            DecodedRecord::Header(header) => {
                if self.header.replace(header).is_some() {
                    return Err(ImportError::Contradiction(
                        "there are two header records".to_owned(),
                    ));
                }
            }
            DecodedRecord::Version(key, meta, _) => self.add_version(key, meta)?,
            DecodedRecord::Lease(id, _) => _ = self.leases.insert(id),
            DecodedRecord::Member(member) => self.summary.members.push(member),
            DecodedRecord::System(name, value) if self.requested_names.contains(&name) => {
                self.summary.system.insert(name, value);
            }
            DecodedRecord::Alarm(..) | DecodedRecord::System(..) | DecodedRecord::Auth(_) => {}
        }
        Ok(())
    }

    fn add_version(&mut self, key: Bytes, version: VersionMeta) -> Result<(), ImportError> {
        self.newest = self.newest.max(version.modified);
        match &self.latest {
            Some((last, previous)) if *last == key => {
                if version.position() <= previous.position() {
                    let text = InconsistentVersions::Twice(version.modified).to_string();
                    return Err(ImportError::Contradiction(text));
                }
            }
            Some((last, _)) if *last > key => {
                let text = "keys are not in order".to_owned();
                return Err(ImportError::Contradiction(text));
            }
            _ => self.end_key(),
        }
        self.latest = Some((key, version));
        Ok(())
    }

    /// Finishes the current key after all its versions were read.
    fn end_key(&mut self) {
        let Some((_, version)) = self.latest.take() else { return };
        if version.is_tombstone() {
            return;
        }
        self.summary.keys += 1;
        if version.lease != 0 {
            self.attached.insert(version.lease);
        }
    }

    /// Runs the final checks and returns the summary.
    pub fn finish(mut self) -> Result<StateSummary, ImportError> {
        self.end_key();
        let header = self.header.ok_or(ImportError::NoHeader)?;
        let contradiction =
            |error: InconsistentVersions| Err(ImportError::Contradiction(error.to_string()));
        if self.newest > header.revision {
            return contradiction(InconsistentVersions::Later(self.newest));
        }
        if let Some(lease) = self.attached.difference(&self.leases).next() {
            return contradiction(InconsistentVersions::NoLease(*lease));
        }
        Ok(StateSummary { revision: header.revision, ..self.summary })
    }
}
