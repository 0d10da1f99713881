//! Compares an offered host key with the recorded keys. Performs no I/O.

use std::fmt;
use std::path::PathBuf;

use russh::keys::ssh_key::public::KeyData;
use russh::keys::{Algorithm, HashAlg, PublicKey};

use super::records::{KnownHostsRecord, Marker, lookup_name};

/// The location of a line in a `known_hosts` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownHostsLocation {
    /// The file.
    pub file: PathBuf,
    /// The 1-based line number.
    pub line: usize,
}

impl fmt::Display for KnownHostsLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.display(), self.line)
    }
}

/// The result of comparing an offered key with the recorded keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostKeyVerdict {
    /// The key is recorded for this host.
    Known,
    /// Nothing is recorded for this host.
    Unknown,
    /// Keys are recorded for this host, but the offered key is not among them. A key of a different
    /// type also counts as changed, because otherwise an attacker could intercept the connection by
    /// offering one.
    Changed {
        /// The location of a recorded key, preferably one of the same type.
        place: KnownHostsLocation,
        /// The recorded key's type and fingerprint.
        known: String,
    },
    /// The key is revoked.
    Revoked(KnownHostsLocation),
    /// Only a certificate authority is recorded for this host.
    Authority(KnownHostsLocation),
}

/// Returns the verdict on the key that `host` offers on `port`.
pub fn decide(
    records: &[KnownHostsRecord],
    host: &str,
    port: u16,
    key: &PublicKey,
) -> HostKeyVerdict {
    let name = lookup_name(host, port);
    let verdict = decide_name(records, &name, key);
    if verdict != HostKeyVerdict::Unknown {
        return verdict;
    }
    // As in OpenSSH, a key recorded without a port is accepted on any port, but a mismatch with
    // that key says nothing about this port.
    match decide_name(records, &host.to_ascii_lowercase(), key) {
        HostKeyVerdict::Known => HostKeyVerdict::Known,
        verdict_revoked @ HostKeyVerdict::Revoked(_) => verdict_revoked,
        _ => HostKeyVerdict::Unknown,
    }
}

/// Returns whether a line for `host` on `port` trusts the authority `key`. A line without a port
/// applies to every port.
pub(super) fn trusts_authority(
    records: &[KnownHostsRecord],
    host: &str,
    port: u16,
    key: &KeyData,
) -> bool {
    records.iter().any(|record| {
        let applies =
            record.names(&lookup_name(host, port)) || record.names(&host.to_ascii_lowercase());
        applies && record.marker == Marker::Authority && record.key.key_data() == key
    })
}

/// Returns the line that revokes `key` for `host` on `port`, if any.
pub(super) fn revoked(
    records: &[KnownHostsRecord],
    host: &str,
    port: u16,
    key: &KeyData,
) -> Option<KnownHostsLocation> {
    let revokes = |record: &&KnownHostsRecord| {
        let applies =
            record.names(&lookup_name(host, port)) || record.names(&host.to_ascii_lowercase());
        applies && record.marker == Marker::Revoked && record.key.key_data() == key
    };
    records.iter().find(revokes).map(record_location)
}

/// Returns a line that records `key` for any host.
pub(super) fn location_of(
    records: &[KnownHostsRecord],
    key: &PublicKey,
) -> Option<KnownHostsLocation> {
    let mut plain = records.iter().filter(|record| record.marker == Marker::None);
    plain.find(|record| record.key.key_data() == key.key_data()).map(record_location)
}

/// Returns whether any authority is trusted for `host` on `port`.
pub(super) fn has_authority(records: &[KnownHostsRecord], host: &str, port: u16) -> bool {
    let has_authority_for = |name: &str| {
        records.iter().any(|record| record.marker == Marker::Authority && record.names(name))
    };
    has_authority_for(&lookup_name(host, port)) || has_authority_for(&host.to_ascii_lowercase())
}

/// Returns the types of the plain keys recorded for `host` on `port`, falling back to those
/// recorded without a port.
pub(super) fn algorithms(records: &[KnownHostsRecord], host: &str, port: u16) -> Vec<Algorithm> {
    let algorithms_for = |name: &str| -> Vec<Algorithm> {
        let matching = records.iter().filter(|record| record.names(name));
        let plain = matching.filter(|record| record.marker == Marker::None);
        plain.map(|record| record.key.algorithm()).collect()
    };
    let exact = algorithms_for(&lookup_name(host, port));
    if exact.is_empty() { algorithms_for(&host.to_ascii_lowercase()) } else { exact }
}

fn decide_name(records: &[KnownHostsRecord], name: &str, key: &PublicKey) -> HostKeyVerdict {
    let matching: Vec<&KnownHostsRecord> =
        records.iter().filter(|record| record.names(name)).collect();
    let has_same_key = |record: &&&KnownHostsRecord| record.key.key_data() == key.key_data();
    let with_marker =
        |marker: Marker| matching.iter().filter(move |record| record.marker == marker);
    if let Some(record) = with_marker(Marker::Revoked).find(has_same_key) {
        return HostKeyVerdict::Revoked(record_location(record));
    }
    if with_marker(Marker::None).any(|record| has_same_key(&record)) {
        return HostKeyVerdict::Known;
    }
    let same_type =
        with_marker(Marker::None).find(|record| record.key.algorithm() == key.algorithm());
    if let Some(record) = same_type.or_else(|| with_marker(Marker::None).next()) {
        let fingerprint = record.key.fingerprint(HashAlg::Sha256);
        let known = format!("{} {fingerprint}", record.key.algorithm());
        return HostKeyVerdict::Changed { place: record_location(record), known };
    }
    with_marker(Marker::Authority).next().map_or(HostKeyVerdict::Unknown, |record| {
        HostKeyVerdict::Authority(record_location(record))
    })
}

fn record_location(record: &KnownHostsRecord) -> KnownHostsLocation {
    KnownHostsLocation { file: record.file.clone(), line: record.line }
}
