//! Decisions that depend on the version of K3s or of the operating system.

use crate::rolling::skew::Version;

/// These releases drop the cluster's passwords from the datastore when they rotate the CAs (k3s
/// `pkg/server/cert.go`, `defaultBootstrap`).
const BROKEN_CA_ROTATION: [&str; 5] = ["1.28.14", "1.29.9", "1.30.5", "1.31.0", "1.31.1"];

/// Returns whether a K3s has `feature`, or `None` if there is no such feature.
///
/// `text` is a version or the output of `k3s --version`. A build whose version cannot be read is
/// assumed to have every feature.
pub fn k3s_supports(text: &str, feature: &str) -> Option<bool> {
    let version = text.split_whitespace().find_map(|word| Version::parse(word.split('+').next()?));
    let parse = |releases: &[&str]| -> Vec<Version> {
        releases.iter().copied().filter_map(Version::parse).collect()
    };
    let first_releases = match feature {
        "sqlite_migration" => parse(&["1.22.0"]),
        // Older servers exit on them (k3s `pkg/configfilearg/defaultparser.go`).
        "unknown_settings" => parse(&["1.22.4"]),
        // Older servers answer a peer from their own disk (k3s `pkg/cluster/bootstrap.go`).
        "keys_from_datastore" => parse(&["1.29.15", "1.30.11", "1.31.7", "1.32.3"]),
        "ca_rotation" => {
            return Some(version.is_none_or(|it| !parse(&BROKEN_CA_ROTATION).contains(&it)));
        }
        _ => return None,
    };
    Some(version.is_none_or(|version| has_change(version, &first_releases)))
}

/// Returns whether `version` has a change that appeared in `first_releases`, one for each minor
/// version that received it. Later minor versions have the change.
pub fn has_change(version: Version, first_releases: &[Version]) -> bool {
    match first_releases.iter().find(|first| first.major_minor() == version.major_minor()) {
        Some(first) => version >= *first,
        None => first_releases.iter().all(|first| version > *first),
    }
}

/// Returns the Enterprise Linux release whose K3s policy package suits this major version.
pub fn selinux_release(major_version: u64) -> u64 {
    match major_version {
        7 => 7,
        // Fedora and Amazon Linux have the high numbers.
        8 | 37.. => 8,
        _ => 9,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_start_and_end_at_their_releases() {
        for (feature, without, with) in [
            ("sqlite_migration", "v1.21.14+k3s1", "v1.22.0-rc1+k3s1"),
            ("sqlite_migration", "v1.9.0+k3s1", "v1.100.0+k3s1"),
            ("unknown_settings", "v1.22.3+k3s2", "v1.22.4+k3s1"),
            ("unknown_settings", "v1.21.2+k3s-aef8a6aa", ""),
            ("keys_from_datastore", "v1.31.6+k3s1", "v1.30.11+k3s1"),
            ("keys_from_datastore", "v1.28.15+k3s1", "v1.33.0+k3s1"),
            ("ca_rotation", "v1.31.1+k3s2", "v1.31.10+k3s1"),
            ("ca_rotation", "v1.30.5-rc1+k3s1", "dev"),
        ] {
            for (version, expected) in [(without, false), (with, true)] {
                for text in [version, &format!("k3s version {version} (ab)\ngo version go1.20.1")] {
                    assert_eq!(k3s_supports(text, feature), Some(expected), "{feature}: {text}");
                }
            }
        }
        assert_eq!(k3s_supports("", "typo"), None);
    }

    #[test]
    fn each_system_gets_a_policy_package() {
        assert_eq!([7, 8, 9, 10, 41, 2023, 0].map(selinux_release), [7, 8, 9, 9, 8, 8, 9]);
    }
}
