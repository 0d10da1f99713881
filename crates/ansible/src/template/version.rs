//! Compares versions as Ansible's `version` test does.

use std::cmp::Ordering;

/// A component of a loose version. Numbers compare numerically and sort after letters.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum VersionPart<'a> {
    Letters(&'a str),
    Number(u128),
}

/// Compares loose versions: `v1.30.4+k3s2` is split into numbers and runs of letters, which are
/// compared in order. If one is a prefix of the other, the longer is greater.
pub(super) fn compare_loose(left: &str, right: &str) -> Ordering {
    parse_loose(left).cmp(&parse_loose(right))
}

fn parse_loose(text: &str) -> Vec<VersionPart<'_>> {
    let text = text.trim();
    parts(text.strip_prefix(['v', 'V']).unwrap_or(text))
}

fn parts(text: &str) -> Vec<VersionPart<'_>> {
    text.split(|c: char| !c.is_ascii_alphanumeric())
        .flat_map(split_runs)
        .map(|run| run.parse().map_or(VersionPart::Letters(run), VersionPart::Number))
        .collect()
}

/// Splits `k3s1` into `k`, `3`, `s`, `1`.
fn split_runs(word: &str) -> impl Iterator<Item = &str> {
    let mut rest = word;
    std::iter::from_fn(move || {
        let is_digit = rest.chars().next()?.is_ascii_digit();
        let end = rest.find(|c: char| c.is_ascii_digit() != is_digit).unwrap_or(rest.len());
        let (run, tail) = rest.split_at(end);
        rest = tail;
        Some(run)
    })
}

/// Compares semantic versions: build metadata is ignored, and a pre-release is less than its
/// release.
pub(super) fn compare_semantic(left: &str, right: &str) -> Ordering {
    let (left_core, left_pre) = parse_semantic(left);
    let (right_core, right_pre) = parse_semantic(right);
    left_core.cmp(&right_core).then_with(|| match (left_pre, right_pre) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(left), Some(right)) => prerelease_keys(left).cmp(&prerelease_keys(right)),
    })
}

fn parse_semantic(text: &str) -> (Vec<VersionPart<'_>>, Option<&str>) {
    let text = text.trim();
    let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
    let release = text.split('+').next().unwrap_or(text);
    match release.split_once('-') {
        Some((core, pre)) => (parts(core), Some(pre)),
        None => (parts(release), None),
    }
}

/// Splits a pre-release into sort keys. Numeric identifiers sort before the others (semver.org,
/// item 11).
fn prerelease_keys(pre: &str) -> Vec<(bool, u128, &str)> {
    pre.split('.')
        .map(|id| id.parse().map_or((true, 0, id), |number| (false, number, "")))
        .collect()
}

/// Compares PEP 440 versions: `1.0.dev1` < `1.0a1` < `1.0rc1` < `1.0` < `1.0.post1`. Trailing zeros
/// are ignored.
pub(super) fn compare_python(left: &str, right: &str) -> Ordering {
    parse_pep440(left).cmp(&parse_pep440(right))
}

/// Parses a PEP 440 version into its epoch, its release, and the kind and number of each suffix.
fn parse_pep440(text: &str) -> (u128, Vec<u128>, Vec<(i8, u128)>) {
    let text = text.trim().to_ascii_lowercase();
    let text = text.strip_prefix('v').unwrap_or(&text);
    let text = text.split('+').next().unwrap_or(text);
    let (epoch, text) = text.split_once('!').unwrap_or(("0", text));
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (release, rest) = text.split_at(end);
    let mut release: Vec<u128> = release.split('.').filter_map(|part| part.parse().ok()).collect();
    while release.last() == Some(&0) {
        release.pop();
    }
    let mut stages = Vec::new();
    let mut words = parts(rest).into_iter().peekable();
    while let Some(word) = words.next() {
        let VersionPart::Letters(word) = word else { continue };
        let kind = match word {
            "dev" => -4,
            "a" | "alpha" => -3,
            "b" | "beta" => -2,
            "c" | "rc" | "pre" | "preview" => -1,
            _ => 1,
        };
        let number = match words.peek() {
            Some(VersionPart::Number(number)) => *number,
            _ => 0,
        };
        stages.push((kind, number));
    }
    // The final stage represents the release itself.
    stages.push((0, 0));
    (epoch.parse().unwrap_or(0), release, stages)
}
