//! Keys and versions. Each is a one-word handle to a single allocation that the index, journal,
//! responses and events share. These account for most of a member's memory.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use triomphe::ThinArc;

use super::super::types::{KeyValue, LeaseId, Revision};

/// A key.
#[derive(Clone)]
pub struct Key(ThinArc<(), u8>);

impl Key {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((), key))
    }

    /// Returns the key as `Bytes`, without copying.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

/// The metadata of a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VersionMeta {
    /// Revision of the change.
    pub modified: Revision,
    /// The position of the change within its revision, starting at 0.
    pub sub: u32,
    /// The revision of the put that created the key, or recreated it after its last deletion; 0 on
    /// a deletion.
    pub created: Revision,
    /// The number of puts since `created`, starting at 1 (etcd's `version`); 0 on a deletion.
    pub number: i64,
    /// The attached lease, or 0.
    pub lease: LeaseId,
}

impl VersionMeta {
    /// Creates the metadata of a deletion.
    pub fn tombstone(modified: Revision, sub: u32) -> Self {
        Self { modified, sub, ..Self::default() }
    }

    /// Returns whether the version is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.number == 0
    }

    /// Returns the revision and sub-revision, which order all changes.
    pub(crate) fn position(&self) -> (Revision, u32) {
        (self.modified, self.sub)
    }
}

/// One version of a key: its value and metadata after a change.
#[derive(Clone)]
pub struct Version(ThinArc<(VersionMeta, Key), u8>);

impl Version {
    /// Creates a version. `value` is copied so that its larger source buffer is not kept alive.
    pub(crate) fn new(key: Key, meta: VersionMeta, value: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice((meta, key), value))
    }

    /// Returns the key of this version.
    pub fn key(&self) -> &Key {
        &self.0.header.header.1
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.0.slice
    }

    /// Returns the value as `Bytes`, without copying.
    pub(crate) fn value_bytes(&self) -> Bytes {
        if self.value().is_empty() {
            Bytes::new()
        } else {
            Bytes::from_owner(VersionValue(self.clone()))
        }
    }

    /// Returns the key-value pair for clients, without copying.
    pub fn to_pair(&self) -> KeyValue {
        self.pair_with(self.value_bytes())
    }

    /// Returns the key-value pair with an empty value.
    pub(crate) fn to_bare_pair(&self) -> KeyValue {
        self.pair_with(Bytes::new())
    }

    fn pair_with(&self, value: Bytes) -> KeyValue {
        KeyValue {
            key: self.key().to_bytes(),
            value,
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.number,
            lease: self.lease,
        }
    }
}

impl Deref for Version {
    type Target = VersionMeta;

    fn deref(&self) -> &VersionMeta {
        &self.0.header.header.0
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.key(), **self)
    }
}

/// The value of a version.
struct VersionValue(Version);

impl AsRef<[u8]> for VersionValue {
    fn as_ref(&self) -> &[u8] {
        self.0.value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_as_their_bytes_are() {
        for (less, more) in [("a", "b"), ("a", "aa"), ("ab", "b"), ("", "a")] {
            assert!(Key::new(less.as_bytes()) < Key::new(more.as_bytes()));
        }
        assert_eq!(Key::new(b"a"), Key::new(b"a"));
    }

    #[test]
    fn pairs_share_memory_and_outlive_the_version() {
        let meta = VersionMeta { modified: 7, sub: 1, created: 5, number: 2, lease: 3 };
        let version = Version::new(Key::new(b"key"), meta, b"value");
        let addresses = (version.key().as_ptr(), version.value().as_ptr());
        let pair = version.to_pair();
        drop(version);
        assert_eq!((pair.key.as_ptr(), pair.value.as_ptr()), addresses);
        assert_eq!((&*pair.key, &*pair.value), (&b"key"[..], &b"value"[..]));
        assert_eq!(
            (pair.mod_revision, pair.create_revision, pair.version, pair.lease),
            (7, 5, 2, 3)
        );
    }

    #[test]
    fn a_handle_is_one_word() {
        assert_eq!(size_of::<Option<Version>>(), size_of::<usize>());
        assert_eq!(size_of::<Option<Key>>(), size_of::<usize>());
    }
}
