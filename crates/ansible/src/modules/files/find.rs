//! The `find` module: finds files by name, age, size and content.
//!
//! `age_stamp` selects the timestamp that `age` is measured from: `atime`, `ctime` or, by default,
//! `mtime`. A positive `age` or `size` is a minimum, and a negative one is a maximum.

use k3sup_rs_cluster::protocol::{PathFacts, PathKind, Read, ReadResult};
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use super::edit::file_read;
use super::mode::Mode;
use super::paths::file_name;
use super::stat::stat_fields;
use super::tree::DEPTH_MAX;
use crate::modules::args::text;
use crate::modules::coerce::CoercingDeserializer;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};
use crate::pattern::{Pattern, RegexFlags};

pub(crate) static FIND: ModuleSpec = module_spec(
    "find",
    &[
        "paths",
        "path",
        "name",
        "patterns",
        "pattern",
        "excludes",
        "exclude",
        "contains",
        "read_whole_file",
        "file_type",
        "age",
        "age_stamp",
        "size",
        "recurse",
        "hidden",
        "follow",
        "get_checksum",
        "checksum_algorithm",
        "checksum",
        "checksum_algo",
        "use_regex",
        "depth",
        "mode",
        "exact_mode",
        "limit",
    ],
    &["paths|path|name"],
    observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(alias = "path", alias = "name")]
    paths: Vec<String>,
    #[serde(alias = "pattern", default)]
    patterns: Vec<String>,
    #[serde(alias = "exclude", default)]
    excludes: Vec<String>,
    contains: Option<String>,
    #[serde(default)]
    read_whole_file: bool,
    file_type: Option<FileTypeFilter>,
    age: Option<String>,
    age_stamp: Option<String>,
    size: Option<String>,
    #[serde(default)]
    recurse: bool,
    #[serde(default)]
    hidden: bool,
    #[serde(default)]
    follow: bool,
    #[serde(default)]
    get_checksum: bool,
    #[serde(alias = "checksum", alias = "checksum_algo")]
    checksum_algorithm: Option<String>,
    #[serde(default)]
    use_regex: bool,
    depth: Option<u32>,
    mode: Option<Mode>,
    exact_mode: Option<bool>,
    limit: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FileTypeFilter {
    Any,
    Directory,
    File,
    Link,
}

impl Args {
    fn tree_read(&self, path: &str) -> Read {
        let depth = if self.recurse { self.depth.unwrap_or(DEPTH_MAX) } else { 1 };
        Read::Tree { path: path.to_owned(), depth, follow: self.follow, hash: false }
    }

    fn digest_read(&self, path: &str) -> Read {
        let algorithm = self.checksum_algorithm.clone().unwrap_or_else(|| "sha1".to_owned());
        Read::Digest { path: path.to_owned(), algorithm }
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    if text(args, &["age"]).is_some() {
        return Vec::new();
    }
    let Ok(args) = Args::deserialize(CoercingDeserializer(args.clone().into())) else {
        return Vec::new();
    };
    let absolute = args.paths.iter().filter(|path| path.starts_with('/'));
    absolute.map(|path| args.tree_read(path)).collect()
}

/// The criteria that a file must match.
struct FindCriteria {
    patterns: Vec<Pattern>,
    excludes: Vec<Pattern>,
    contains: Option<Pattern>,
    age: Option<i64>,
    size: Option<i64>,
    now_ns: i64,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let compile_patterns = |texts: &[String]| -> Result<Vec<Pattern>, PlanError> {
        let compile = |text: &String| {
            let text = if args.use_regex { format!("^(?:{text})") } else { glob_to_regex(text) };
            Pattern::new(&text, RegexFlags::default())
        };
        texts.iter().map(compile).collect::<Result<_, _>>().map_err(PlanError::Failed)
    };
    let now_ms = if args.age.is_some() { host_state.facts()?.clock_unix_ms } else { 0 };
    let contains = args.contains.as_ref().map(|text| {
        let text = if args.read_whole_file { text.clone() } else { format!("(?m)^(?:{text})") };
        Pattern::new(&text, RegexFlags::default())
    });
    let criteria = FindCriteria {
        patterns: compile_patterns(&args.patterns)?,
        excludes: compile_patterns(&args.excludes)?,
        contains: contains.transpose().map_err(PlanError::Failed)?,
        age: args
            .age
            .as_deref()
            .map(|age| parse_with_unit(age, "smhdw", &[1, 60, 3600, 86_400, 604_800]))
            .transpose()?,
        size: args
            .size
            .as_deref()
            .map(|size| parse_with_unit(size, "bkmgt", &[1, 1 << 10, 1 << 20, 1 << 30, 1 << 40]))
            .transpose()?,
        now_ns: i64::try_from(now_ms).unwrap_or(i64::MAX).saturating_mul(1_000_000),
    };
    let mut matches: Vec<(&str, &PathFacts)> = Vec::new();
    let mut examined = 0_usize;
    let mut skipped = Map::new();
    for path in &args.paths {
        let root = host_state.expand_path(input, path)?;
        let root = root.trim_end_matches('/');
        let tree =
            match host_state.get(&args.tree_read(if root.is_empty() { "/" } else { root }))? {
                ReadResult::Tree(tree) => tree.as_deref().unwrap_or_default(),
                other => return Err(unexpected_response(other)),
            };
        if tree.first().is_none_or(|(_, facts)| facts.kind != PathKind::Directory) {
            skipped.insert(path.clone(), format!("'{path}' is not a directory").into());
            continue;
        }
        let descendants = tree.iter().filter(|(path, _)| path != root && path != "/");
        for (path, facts) in descendants {
            examined += 1;
            if criteria.matches(&args, path, facts)? {
                matches.push((path, facts));
            }
        }
    }
    if let Some(pattern) = &criteria.contains {
        matches = filter_by_content(host_state, &matches, pattern)?;
    }
    matches.truncate(args.limit.unwrap_or(usize::MAX));
    if args.get_checksum {
        host_state.require_reads(matches.iter().map(|(path, _)| args.digest_read(path)))?;
    }
    let mut files = Vec::new();
    for (path, facts) in matches {
        let mut entry = stat_fields(path, facts);
        entry.remove("exists");
        if args.get_checksum
            && facts.kind == PathKind::File
            && let ReadResult::Text(sum) = host_state.get(&args.digest_read(path))?
        {
            entry.insert("checksum".to_owned(), sum.as_str().into());
        }
        files.push(Json::Object(entry));
    }
    let mut plan = ModulePlan::default();
    plan.set_result("matched", files.len());
    plan.set_result("files", files);
    plan.set_result("examined", examined);
    let all_examined = skipped.is_empty();
    let message = "Not all paths examined, check warnings for details";
    plan.set_result("msg", if all_examined { "All paths examined" } else { message });
    plan.set_result("skipped_paths", json!(skipped));
    Ok(plan)
}

/// Returns the files in `candidates` whose content matches `pattern`.
fn filter_by_content<'a>(
    host_state: &HostState,
    candidates: &[(&'a str, &'a PathFacts)],
    pattern: &Pattern,
) -> Result<Vec<(&'a str, &'a PathFacts)>, PlanError> {
    let files = || candidates.iter().filter(|(_, facts)| facts.kind == PathKind::File);
    host_state.require_reads(files().map(|(path, _)| file_read(path)))?;
    let mut matching = Vec::new();
    for (path, facts) in files() {
        // Unreadable files do not match.
        if let Some(ReadResult::File(Some(bytes))) = host_state.peek(&file_read(path))
            && pattern.matches(&String::from_utf8_lossy(bytes)).map_err(PlanError::Failed)?
        {
            matching.push((*path, *facts));
        }
    }
    Ok(matching)
}

impl FindCriteria {
    fn matches(&self, args: &Args, path: &str, facts: &PathFacts) -> Result<bool, PlanError> {
        let name = file_name(path);
        let is_kind = match args.file_type.unwrap_or(FileTypeFilter::File) {
            FileTypeFilter::Any => true,
            FileTypeFilter::Directory => facts.kind == PathKind::Directory,
            FileTypeFilter::File => facts.kind == PathKind::File,
            FileTypeFilter::Link => facts.kind == PathKind::Link,
        };
        if !is_kind || (name.starts_with('.') && !args.hidden) {
            return Ok(false);
        }
        let matches_any = |patterns: &[Pattern]| -> Result<bool, PlanError> {
            for pattern in patterns {
                if pattern.matches(name).map_err(PlanError::Failed)? {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        let name_matches = self.patterns.is_empty() || matches_any(&self.patterns)?;
        if !name_matches || matches_any(&self.excludes)? {
            return Ok(false);
        }
        let stamp = match args.age_stamp.as_deref() {
            Some("atime") => facts.inode.accessed_ns,
            Some("ctime") => facts.inode.changed_ns,
            _ => facts.inode.modified_ns,
        };
        let age = (self.now_ns - stamp) / 1_000_000_000;
        let satisfies_limit = |limit: Option<i64>, actual: i64| {
            limit.is_none_or(|limit| if limit < 0 { actual <= -limit } else { actual >= limit })
        };
        let size = i64::try_from(facts.size).unwrap_or(i64::MAX);
        let size_matches = facts.kind != PathKind::File || satisfies_limit(self.size, size);
        let mode = args.mode.as_ref().is_none_or(|mode| {
            let bits = mode.apply(0, false);
            if args.exact_mode.unwrap_or(true) {
                facts.mode == bits
            } else {
                facts.mode & bits != 0
            }
        });
        Ok(size_matches && mode && satisfies_limit(self.age, age))
    }
}

/// Parses an integer with an optional suffix from `units`, whose factors are in `multipliers`:
/// `-3d` as seconds, `10m` as bytes.
fn parse_with_unit(text: &str, units: &str, multipliers: &[i64]) -> Result<i64, PlanError> {
    let text = text.trim().to_lowercase();
    let unit = text.chars().last().and_then(|last| units.find(last));
    let number = if unit.is_some() { text.get(..text.len() - 1) } else { Some(text.as_str()) };
    let number: Option<i64> = number.and_then(|number| number.parse().ok());
    let factor = unit.and_then(|unit| multipliers.get(unit)).copied().unwrap_or(1);
    number.and_then(|number| number.checked_mul(factor)).ok_or_else(|| {
        PlanError::failed(format!(
            "`{text}` is not a number with an optional unit (one of {units})"
        ))
    })
}

/// Converts a shell glob to a regular expression that matches a whole name.
pub(crate) fn glob_to_regex(glob: &str) -> String {
    let mut out = String::from("(?s)^");
    let mut rest = glob.chars();
    while let Some(ch) = rest.next() {
        match ch {
            '*' => out.push_str(".*"),
            '?' => out.push('.'),
            '[' => {
                let after = rest.as_str();
                let first = after.strip_prefix('!').unwrap_or(after);
                // The first character of a set may be a literal closing bracket.
                let end = first.char_indices().skip(1).find(|(_, c)| *c == ']');
                let Some((end, _)) = end else {
                    out.push_str("\\[");
                    continue;
                };
                let negated = first.len() != after.len();
                let set = first.get(..end).unwrap_or_default().replace('\\', "\\\\");
                out.push_str(if negated { "[^" } else { "[" });
                out.push_str(&set);
                out.push(']');
                rest = first.get(end + 1..).unwrap_or_default().chars();
            }
            ch if ch.is_alphanumeric() || ch == '_' => out.push(ch),
            ch => out.extend(['\\', ch]),
        }
    }
    out.push_str("\\Z");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_matched_as_a_shell_does() {
        let is = |glob: &str, name: &str| {
            Pattern::new(&glob_to_regex(glob), RegexFlags::default())
                .unwrap()
                .matches(name)
                .unwrap()
        };
        for (glob, name, matched) in [
            ("*.log", "a.log", true),
            ("*.log", "a.log.1", false),
            ("a?c", "abc", true),
            ("[ab]*", "bx", true),
            ("[!ab]*", "bx", false),
            ("a[", "a[", true),
            ("ä+", "ä+", true),
        ] {
            assert_eq!(is(glob, name), matched, "{glob} {name}");
        }
        assert_eq!(parse_with_unit("-2d", "smhdw", &[1, 60, 3600, 86_400, 604_800]), Ok(-172_800));
        assert_eq!(parse_with_unit("10k", "bkmgt", &[1, 1024]), Ok(10_240));
        assert!(parse_with_unit("x", "b", &[1]).is_err());
    }
}
