//! Parses the `known_hosts` format (sshd(8)): markers, patterns, negation and hashed names.
//! Performs no I/O.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use russh::keys::PublicKey;
use sha1::Sha1;

use crate::wildcard;

/// The standard SSH port, which is omitted from recorded names.
const STANDARD_PORT: u16 = 22;

/// The salt length of a hashed name, equal to the size of a SHA-1 digest.
pub(super) const SALT_BYTES: usize = 20;

/// The marker at the start of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    /// No marker: a plain host key.
    None,
    /// `@revoked`.
    Revoked,
    /// `@cert-authority`.
    Authority,
}

/// A `known_hosts` line that contains a key.
#[derive(Clone, Debug)]
pub struct KnownHostsRecord {
    pub(super) file: PathBuf,
    pub(super) line: usize,
    pub(super) marker: Marker,
    names: String,
    pub(super) key: PublicKey,
}

/// Parses the lines that contain a key. As in OpenSSH, comments, blank lines and malformed lines
/// are ignored.
pub fn parse(file: &Path, text: &str) -> Vec<KnownHostsRecord> {
    let numbered = (1..).zip(text.lines());
    numbered.filter_map(|(line, content)| record(file, line, content)).collect()
}

fn record(file: &Path, line: usize, content: &str) -> Option<KnownHostsRecord> {
    let mut fields = content.split([' ', '\t']).filter(|field| !field.is_empty());
    let first = fields.next().filter(|field| !field.starts_with('#'))?;
    let (marker, names) = match first {
        "@revoked" => (Marker::Revoked, fields.next()?),
        "@cert-authority" => (Marker::Authority, fields.next()?),
        names => (Marker::None, names),
    };
    let (algorithm, blob) = (fields.next()?, fields.next()?);
    let key = PublicKey::from_openssh(&format!("{algorithm} {blob}")).ok()?;
    Some(KnownHostsRecord { file: file.to_owned(), line, marker, names: names.to_owned(), key })
}

/// Returns the name under which a host is looked up and recorded: lower case, and `[name]:port` for
/// a non-standard port.
pub(super) fn lookup_name(host: &str, port: u16) -> String {
    let host = host.to_ascii_lowercase();
    if port == STANDARD_PORT { host } else { format!("[{host}]:{port}") }
}

/// Hashes a name as `HashKnownHosts` does: `|1|salt|hash`.
pub(super) fn hashed(name: &str, salt: &[u8; SALT_BYTES]) -> String {
    let mac = <Hmac<Sha1> as KeyInit>::new_from_slice(salt).map(|mut mac| {
        mac.update(name.as_bytes());
        mac.finalize().into_bytes()
    });
    // HMAC takes keys of any length.
    let hash = mac.map_or_default(|hash| STANDARD.encode(hash));
    format!("|1|{}|{hash}", STANDARD.encode(salt))
}

impl KnownHostsRecord {
    /// Returns whether the line records `key` for this name (from [`lookup_name`]).
    pub(super) fn records_key(&self, name: &str, key: &PublicKey) -> bool {
        self.marker == Marker::None && self.key.key_data() == key.key_data() && self.names(name)
    }

    /// Returns whether the line applies to this name (from [`lookup_name`]).
    pub(super) fn names(&self, name: &str) -> bool {
        if let Some(hashed) = self.names.strip_prefix("|1|") {
            return hash_matches(hashed, name).unwrap_or(false);
        }
        let names = self.names.to_ascii_lowercase();
        wildcard::list_matches(names.split(','), name)
    }
}

/// Returns whether `name` matches `hashed`, which is `salt|HMAC-SHA1(salt, name)` with both parts
/// in base64.
fn hash_matches(hashed: &str, name: &str) -> Option<bool> {
    let (salt, hash) = hashed.split_once('|')?;
    let mut mac = Hmac::<Sha1>::new_from_slice(&STANDARD.decode(salt).ok()?).ok()?;
    mac.update(name.as_bytes());
    Some(mac.verify_slice(&STANDARD.decode(hash).ok()?).is_ok())
}
