//! Snapshot names, in K3s's format: `<base>-<node>-<unix seconds>[.zip]`.

use std::fmt;

/// The base name of the safety snapshots that a restore takes of the previous state.
pub const SAFETY_BASE: &str = "before-restore";

/// The base name of the snapshots that precede other changes which cannot be undone.
pub const CHANGE_SAFETY_BASE: &str = "k3sup-safety";

/// Returns whether `name` is a safety snapshot. These are never selected as the latest snapshot.
pub fn is_safety_snapshot(name: &str) -> bool {
    let has_base = |base| name.strip_prefix(base).is_some_and(|rest| rest.starts_with('-'));
    has_base(SAFETY_BASE) || has_base(CHANGE_SAFETY_BASE)
}

/// The suffix of a compressed snapshot's name.
const ZIP: &str = ".zip";

/// The maximum length of a base name, in bytes. With the node and time added, the name stays within
/// the file name limit.
const BASE_BYTES_MAX: usize = 100;

/// A parsed snapshot name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The part before the time. Base and node are not separated, because either may contain a `-`.
    pub stem: String,
    /// The creation time, in seconds since the Unix epoch.
    pub unix_s: u64,
    /// Whether the snapshot is in a zip archive.
    pub compressed: bool,
}

impl SnapshotName {
    /// Creates the name of a snapshot that `node` takes at `unix_s`.
    pub fn new(base: &str, node: &str, unix_s: u64, compressed: bool) -> Self {
        Self { stem: format!("{base}-{node}"), unix_s, compressed }
    }

    /// Parses a name. Returns `None` if it does not have this format.
    pub fn parse(name: &str) -> Option<Self> {
        let (bare, compressed) = name.strip_suffix(ZIP).map_or((name, false), |bare| (bare, true));
        let (stem, time) = bare.rsplit_once('-')?;
        let is_numeric = !time.is_empty() && time.bytes().all(|digit| digit.is_ascii_digit());
        let unix_s = time.parse().ok().filter(|_| is_numeric)?;
        (!stem.is_empty()).then(|| Self { stem: stem.to_owned(), unix_s, compressed })
    }

    /// Returns whether `node` took the snapshot under exactly this `base`. K3s's prefix comparison
    /// would also match `etcd-snapshot-extra` for `etcd-snapshot`.
    pub fn is_of(&self, base: &str, node: &str) -> bool {
        self.stem.strip_prefix(base).and_then(|rest| rest.strip_prefix('-')) == Some(node)
    }

    /// Returns whether `node` took the snapshot, under any base name.
    pub fn is_of_node(&self, node: &str) -> bool {
        self.stem.strip_suffix(node).is_some_and(|rest| rest.len() > 1 && rest.ends_with('-'))
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let zip = if self.compressed { ZIP } else { "" };
        write!(f, "{}-{}{zip}", self.stem, self.unix_s)
    }
}

/// Checks that `base` is a valid base for a snapshot name.
///
/// # Errors
/// Returns the problem as a phrase to print after the name.
pub fn check_base(base: &str) -> Result<(), &'static str> {
    if base.is_empty() || base.len() > BASE_BYTES_MAX {
        return Err("must have 1 to 100 characters");
    }
    check_file_name(base)
}

/// Checks that `name` is a plain file name: not a path and not hidden.
///
/// # Errors
/// Returns the problem as a phrase to print after the name.
pub fn check_file_name(name: &str) -> Result<(), &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.+:@".contains(&byte);
    if name.is_empty() || name.len() > 255 || !name.bytes().all(is_allowed) {
        return Err("may hold letters, digits and -_.+:@ only");
    }
    if name.starts_with('.') || name.starts_with('-') {
        return Err("must not begin with a dot or a dash");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_as_it_is_written() {
        for compressed in [false, true] {
            let name = SnapshotName::new("etcd-snapshot", "s-1", 1_755_900_000, compressed);
            assert_eq!(SnapshotName::parse(&name.to_string()), Some(name.clone()));
            assert!(name.is_of("etcd-snapshot", "s-1") && name.is_of_node("s-1"));
            assert!(!name.is_of("etcd", "snapshot-s-1-x") && !name.is_of("etcd-snapshot", "1"));
        }
        let name = SnapshotName::new("on-demand", "s1", 7, true);
        assert_eq!(name.to_string(), "on-demand-s1-7.zip");
    }

    #[test]
    fn longer_base_does_not_match() {
        let extra = SnapshotName::new("etcd-snapshot-extra", "s1", 1, false);
        assert!(!extra.is_of("etcd-snapshot", "s1"));
        assert!(extra.is_of("etcd-snapshot-extra", "s1") && extra.is_of_node("s1"));
    }

    #[test]
    fn other_file_names_do_not_parse() {
        for name in ["", "a", "a-", "a-x", "-1", "a-1.part", "a-+1", "a-99999999999999999999"] {
            assert_eq!(SnapshotName::parse(name), None, "{name}");
        }
    }

    #[test]
    fn paths_and_hidden_names_are_rejected() {
        for bad in ["", "a/b", "..", ".hidden", "-x", "a b", "a\nb", "ä"] {
            assert!(check_file_name(bad).is_err(), "{bad:?}");
        }
        assert_eq!(check_file_name("on-demand-s1.example.org-7.zip"), Ok(()));
        assert!(check_base(&"x".repeat(101)).is_err());
        assert_eq!(check_base("etcd-snapshot"), Ok(()));
    }
}
