//! Compares versions as Ansible's `version` test does.

use std::cmp::Ordering;
use std::sync::LazyLock;

use regex::Regex;

/// The rules by which versions are compared.
#[derive(Clone, Copy)]
pub(super) enum VersionScheme {
    Loose,
    Strict,
    Semantic,
    Pep440,
}

impl VersionScheme {
    /// Parses a `version_type`.
    pub(super) fn from_name(name: &str) -> Result<Self, String> {
        match name {
            "loose" => Ok(Self::Loose),
            "strict" => Ok(Self::Strict),
            "semver" | "semantic" => Ok(Self::Semantic),
            "pep440" => Ok(Self::Pep440),
            _ => Err(format!("unknown version type `{name}`; use loose, strict, semver or pep440")),
        }
    }

    /// Compares two versions. Fails if one does not follow the scheme.
    pub(super) fn compare(self, left: &str, right: &str) -> Result<Ordering, String> {
        type Syntax = LazyLock<Result<Regex, regex::Error>>;
        static STRICT: Syntax =
            LazyLock::new(|| Regex::new(r"^[0-9]+(\.[0-9]+){1,2}([ab][0-9]+)?$"));
        static SEMANTIC: Syntax = LazyLock::new(|| {
            let (number, label) = ("(0|[1-9][0-9]*)", r"[0-9A-Za-z-]+(\.[0-9A-Za-z-]+)*");
            Regex::new(&format!(r"^v?{number}\.{number}\.{number}(-{label})?(\+{label})?$"))
        });
        static PEP_440: Syntax = LazyLock::new(|| {
            let stage = |names| format!("([-_.]?({names})[-_.]?[0-9]*)");
            let (pre, post, dev) =
                (stage("a|b|c|rc|alpha|beta|pre|preview"), stage("post|rev|r"), stage("dev"));
            let (release, local) =
                (r"v?([0-9]+!)?[0-9]+(\.[0-9]+)*", r"\+[a-z0-9]+([-_.][a-z0-9]+)*");
            Regex::new(&format!("(?i-u)^{release}{pre}?(-[0-9]+|{post})?{dev}?({local})?$"))
        });
        let (name, syntax, order) = match self {
            Self::Loose => return compare_loose(left, right),
            Self::Strict => ("strict", &STRICT, compare_python(left, right)),
            Self::Semantic => ("semantic", &SEMANTIC, compare_semantic(left, right)),
            Self::Pep440 => ("PEP 440", &PEP_440, compare_python(left, right)),
        };
        let is_valid =
            |text: &str| syntax.as_ref().is_ok_and(|syntax| syntax.is_match(text.trim()));
        match [left, right].into_iter().find(|text| !is_valid(text)) {
            Some(text) => Err(format!("`{text}` is not a {name} version")),
            None => Ok(order),
        }
    }
}

/// A component of a version. Numbers compare numerically and sort after letters.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum VersionPart<'a> {
    Letters(&'a str),
    Number(u128),
}

/// Compares loose versions: `v1.30.4+k3s2` is split at dots into numbers, runs of lower-case letters
/// and runs of other characters, which are compared in order. If one is a prefix of the other, the
/// longer is greater. A number cannot be compared with text.
fn compare_loose(left: &str, right: &str) -> Result<Ordering, String> {
    let (left_parts, right_parts) = (parse_loose(left), parse_loose(right));
    match left_parts.iter().zip(&right_parts).find(|(left, right)| left != right) {
        Some((a, b)) if std::mem::discriminant(a) != std::mem::discriminant(b) => Err(format!(
            "cannot compare the versions `{left}` and `{right}`: one has text where the other has \
             a number"
        )),
        _ => Ok(left_parts.cmp(&right_parts)),
    }
}

fn parse_loose(text: &str) -> Vec<VersionPart<'_>> {
    let class = |byte: &u8| (byte.is_ascii_digit(), byte.is_ascii_lowercase());
    let text = text.trim();
    let text = text.trim_prefix(['v', 'V']);
    text.split('.')
        .flat_map(|word| word.as_bytes().chunk_by(move |a, b| class(a) == class(b)))
        .filter_map(|run| std::str::from_utf8(run).ok())
        .map(|run| run.parse().map_or(VersionPart::Letters(run), VersionPart::Number))
        .collect()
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
fn compare_semantic(left: &str, right: &str) -> Ordering {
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
    let text = text.trim_prefix(['v', 'V']);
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
fn compare_python<'a>(left: &'a str, right: &'a str) -> Ordering {
    let local = |text| parts(str::split_once(text, '+').map_or("", |(_, local)| local));
    parse_pep440(left).cmp(&parse_pep440(right)).then_with(|| local(left).cmp(&local(right)))
}

/// Parses a PEP 440 version into its epoch, its release, and the kind and number of each suffix.
fn parse_pep440(text: &str) -> (u128, Vec<u128>, Vec<(i8, u128)>) {
    let text = text.trim().to_ascii_lowercase();
    let text = text.trim_prefix('v');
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
    // `1.0-1` is short for `1.0.post1`.
    if let Some(VersionPart::Number(number)) = words.peek() {
        stages.push((1, *number));
    }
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
