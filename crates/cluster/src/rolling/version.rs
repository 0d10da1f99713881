//! Version parsing, and the etcd version embedded in each K3s release.

use std::fmt;

/// A version: major, minor, patch, and the number after K3s's `+k3s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u64, u64, u64, u64);

impl Version {
    /// Returns a warning if one of the `releases` of `product` is of a later series than `checked`.
    pub fn unchecked_warning(
        releases: &[Self],
        product: &str,
        checked: (u64, u64),
    ) -> Option<String> {
        releases.iter().max().filter(|it| it.major_minor() > checked).map(|newest| {
            format!(
                "{product} {}.{} is newer than {}.{}, the last release against which this k3sup-rs \
                 was checked; try it in a lab first, or update k3sup-rs",
                newest.0, newest.1, checked.0, checked.1
            )
        })
    }

    /// Parses `0.1.0`, `v1.30.4+k3s1` or `1.2.3-rc.1`. A pre-release suffix is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().trim_start_matches('v');
        let (text, build) = text.split_once('+').unwrap_or((text, ""));
        let mut numbers = text.split('-').next()?.split('.').map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let (major, minor, patch) = (next()?, next()?, next()?);
        let build = build.strip_prefix("k3s").and_then(|build| build.parse().ok()).unwrap_or(0);
        Some(Self(major, minor, patch, build))
    }

    /// Formats the version as a release of upstream Kubernetes.
    pub fn without_build(self) -> String {
        format!("v{}.{}.{}", self.0, self.1, self.2)
    }

    /// Returns the major and minor version.
    pub const fn major_minor(self) -> (u64, u64) {
        (self.0, self.1)
    }

    /// Returns how many minor versions `other` is ahead, or `None` if the major versions differ.
    pub(super) fn minors_to(self, other: Self) -> Option<i64> {
        let minor = |version: Self| i64::try_from(version.1).ok();
        (self.0 == other.0).then_some(minor(other)? - minor(self)?)
    }

    /// Returns the etcd version embedded in this K3s release.
    pub(super) fn etcd(self) -> EtcdVersion {
        let older = ETCD_BY_K3S_RELEASE.iter().take_while(|(since, _)| *since <= self);
        older.last().map_or(EtcdVersion { minor: 0, is_upgradable: true }, |(_, etcd)| *etcd)
    }

    /// Returns the intermediate K3s release to install if this release's etcd is too old to upgrade
    /// to the next etcd minor version.
    pub(super) fn intermediate_release(self) -> Option<Self> {
        let etcd = self.etcd();
        let is_within_one_minor = |line: (u64, u64)| line <= (self.0, self.1 + 1);
        let is_candidate = |(since, other): &&(Self, EtcdVersion)| {
            *since > self
                && is_within_one_minor(since.major_minor())
                && other.minor == etcd.minor
                && other.is_upgradable
        };
        ETCD_BY_K3S_RELEASE
            .iter()
            .rfind(is_candidate)
            .map(|(since, _)| *since)
            .filter(|_| !etcd.is_upgradable)
    }
}

impl fmt::Display for Version {
    /// Formats the version as a K3s release name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}.{}.{}+k3s{}", self.0, self.1, self.2, self.3)
    }
}

/// An etcd 3.x version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EtcdVersion {
    /// The minor version.
    pub(super) minor: u64,
    /// Whether the next minor version can safely upgrade from this one: 3.6 needs 3.5.26 or later,
    /// and 3.7 needs 3.6.11 or later. With earlier releases, removed members may reappear and the
    /// cluster loses its quorum.
    pub(super) is_upgradable: bool,
}

const fn since(minor: u64, patch: u64, etcd: u64, is_upgradable: bool) -> (Version, EtcdVersion) {
    // In both release lines, the first release with etcd 3.5.26 was `+k3s3`.
    let build = if etcd == 5 && is_upgradable { 3 } else { 1 };
    (Version(1, minor, patch, build), EtcdVersion { minor: etcd, is_upgradable })
}

/// The first K3s release with each etcd version, according to the tables in the K3s release notes
/// and later changes. The arguments of `since` are the K3s minor version, the K3s patch version,
/// the etcd minor version, and whether the next etcd minor version can safely upgrade from it.
const ETCD_BY_K3S_RELEASE: [(Version, EtcdVersion); 14] = [
    since(0, 0, 4, true),
    since(22, 0, 5, false),
    since(32, 11, 5, true),
    since(33, 0, 5, false),
    since(33, 7, 5, true),
    since(33, 11, 6, false),
    since(33, 13, 6, true),
    since(34, 0, 6, false),
    since(34, 9, 6, true),
    since(35, 0, 6, false),
    since(35, 6, 6, true),
    since(36, 0, 6, false),
    since(36, 2, 6, true),
    since(37, 0, 7, true),
];

/// Returns whether both versions can be parsed and `a` is newer than `b`.
pub fn is_newer(a: &str, b: &str) -> bool {
    matches!((Version::parse(a), Version::parse(b)), (Some(a), Some(b)) if a > b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_as_they_were_made() {
        assert!(is_newer("0.2.0", "0.1.9"));
        assert!(is_newer("v1.30.4+k3s2", "v1.30.4+k3s1"));
        assert!(!is_newer("v0.1.0", "0.1.0") && !is_newer("x", "0.1.0"));
        assert!(Version::parse("1.2").is_none());
        assert_eq!(Version::parse("v1.33.7+k3s3").unwrap().to_string(), "v1.33.7+k3s3");
    }

    #[test]
    fn each_k3s_has_its_etcd() {
        for (version, minor, is_upgradable) in [
            ("v1.21.2+k3s1", 4, true),
            ("v1.31.4+k3s1", 5, false),
            ("v1.32.11+k3s1", 5, false),
            ("v1.32.11+k3s3", 5, true),
            ("v1.33.7+k3s1", 5, false),
            ("v1.33.10+k3s1", 5, true),
            ("v1.33.11+k3s1", 6, false),
            ("v1.34.2+k3s1", 6, false),
            ("v1.36.3+k3s1", 6, true),
            ("v1.37.0+k3s1", 7, true),
        ] {
            let etcd = Version::parse(version).unwrap().etcd();
            assert_eq!(etcd, EtcdVersion { minor, is_upgradable }, "{version}");
        }
    }

    #[test]
    fn intermediate_release_minimizes_upgrade_steps() {
        for (from, over) in [
            ("v1.31.4+k3s1", Some("v1.32.11+k3s3")),
            ("v1.32.5+k3s1", Some("v1.33.7+k3s3")),
            ("v1.33.7+k3s1", Some("v1.33.7+k3s3")),
            ("v1.33.11+k3s1", Some("v1.34.9+k3s1")),
            ("v1.36.1+k3s1", Some("v1.36.2+k3s1")),
            ("v1.30.4+k3s1", None),
            ("v1.33.10+k3s1", None),
        ] {
            let bridge = Version::parse(from).unwrap().intermediate_release();
            assert_eq!(bridge.map(|version| version.to_string()).as_deref(), over, "{from}");
        }
    }
}
