//! The `find` module: finds files by name, age, size and content.
//!
//! `age_stamp` selects the timestamp that `age` is measured from: `atime`, `ctime` or, by default,
//! `mtime`. A positive `age` or `size` is a minimum, and a negative one is a maximum.

use std::path::Path;

use k3sup_rs_protocol::{HostErrorKind, PathFacts, PathKind, Read, ReadResult};
use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use k3sup_rs_template::{Encoding, fnmatch};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::edit::file_read;
use super::mode::Mode;
use super::paths::{EXECUTE, READ, file_name, join, observe_path, trim_trailing_slashes};
use super::stat::stat_fields;
use super::walk::{DEPTH_MAX, Walk, WalkEntry, depth_of};
use crate::modules::coerce::CoercingDeserializer;
use crate::modules::host_commands::query_command;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, digest_read, module_spec,
};

const ALL_EXAMINED: &str = "All paths examined";

/// The command that prints the host's time. The facts have it only for the start of the run.
const CLOCK: [&str; 2] = ["date", "+%s"];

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
        "encoding",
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
    age_stamp: Option<AgeStamp>,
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
    encoding: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FileTypeFilter {
    Any,
    Directory,
    File,
    Link,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum AgeStamp {
    Atime,
    Ctime,
    Mtime,
}

impl Args {
    /// Returns the maximum depth of a match.
    fn depth(&self) -> u32 {
        if self.recurse { self.depth.filter(|depth| *depth > 0).unwrap_or(DEPTH_MAX) } else { 1 }
    }

    /// Returns the options for listing a path. Ansible counts one level below `depth` as examined.
    fn walk(&self) -> Walk {
        let depth = self.depth().saturating_add(u32::from(self.recurse));
        Walk { depth, follow: self.follow && self.recurse, hash: false }
    }

    fn algorithm(&self) -> &str {
        self.checksum_algorithm.as_deref().unwrap_or("sha1")
    }
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let Ok(args) = Args::deserialize(CoercingDeserializer(args.clone().into())) else {
        return Vec::new();
    };
    let tree = |path: &str| vec![args.walk().read(trim_trailing_slashes(path))];
    let trees = args.paths.iter().flat_map(|path| observe_path(Some(path), tree));
    trees.chain(args.age.is_some().then(|| query_command(&CLOCK))).collect()
}

/// The findings so far.
#[derive(Default)]
struct Search<'a> {
    /// The matches, each with its path as the result names it.
    matches: Vec<(String, WalkEntry<'a>)>,
    examined: usize,
    /// The paths that could not be searched, each with the reason.
    skipped: Map<String, Json>,
}

/// The criteria that a file must match.
struct FindCriteria {
    patterns: Vec<NamePattern>,
    excludes: Vec<NamePattern>,
    contains: Option<Pattern>,
    age: Option<i64>,
    size: Option<i64>,
    /// The host's time in seconds since the Unix epoch.
    now: i64,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if args.limit == Some(0) {
        return Err(PlanError::failed("limit cannot be 0; omit it for an unlimited search"));
    }
    let criteria = FindCriteria::new(host_state, &args)?;
    let (mut plan, mut search) = (ModulePlan::default(), Search::default());
    if args.contains.is_some() && criteria.contains.is_none() {
        plan.warn("`contains` has no effect unless `file_type` is `file`");
    }
    let mut message = ALL_EXAMINED;
    for path in &args.paths {
        let written = host_state.expand_user(input, path)?;
        let root = host_state.absolute_path(input, &written)?;
        match search.add_tree(host_state, &args, &criteria, &written, trim_trailing_slashes(&root))
        {
            Err(PlanError::Failed(reason)) => {
                plan.warn(format!("Skipped '{written}' path due to this access issue: {reason}"));
                search.skipped.insert(written, reason.into());
                message = "Not all paths examined, check warnings for details";
            }
            result => result?,
        }
    }
    if let Some(limit) = args.limit.filter(|limit| search.matches.len() >= *limit) {
        search.matches.truncate(limit);
        message = if message == ALL_EXAMINED { "Limit of matches reached" } else { message };
    }
    let is_hashed = |entry: &WalkEntry<'_>| args.get_checksum && entry.facts.kind == PathKind::File;
    let hashed = search.matches.iter().filter(|(_, entry)| is_hashed(entry));
    host_state.require_reads(hashed.map(|(_, entry)| digest_read(entry.path, args.algorithm())))?;
    let mut files = Vec::new();
    for (path, entry) in &search.matches {
        let mut fields = stat_fields(entry.path, entry.facts);
        fields.remove("exists");
        fields.insert("path".to_owned(), path.as_str().into());
        if is_hashed(entry) {
            let checksum = host_state.digest(entry.path, args.algorithm())?;
            fields.insert("checksum".to_owned(), checksum.into());
        }
        files.push(Json::Object(fields));
    }
    plan.set_result("matched", files.len());
    plan.set_result("files", files);
    plan.set_result("examined", search.examined);
    plan.set_result("msg", message);
    plan.set_result("skipped_paths", search.skipped);
    Ok(plan)
}

impl<'a> Search<'a> {
    /// Searches the directory `root`, which the task has `written` in this way.
    fn add_tree(
        &mut self,
        host_state: &'a HostState,
        args: &Args,
        criteria: &FindCriteria,
        written: &str,
        root: &str,
    ) -> Result<(), PlanError> {
        let mut entries = args.walk().entries(host_state, root)?;
        if entries.first().is_none_or(|root| root.facts.kind != PathKind::Directory) {
            return Err(PlanError::failed(format!("'{written}' is not a directory")));
        }
        // A directory's files come first, then its subdirectories, then what is in those.
        entries.sort_by_cached_key(|entry| {
            let directory = Path::new(&entry.name).parent().map(Path::to_owned);
            (directory, entry.resolved().1.kind == PathKind::Directory)
        });
        let mut candidates = Vec::new();
        for entry in entries {
            let path = join(written, &entry.name);
            let (depth, (_, resolved)) = (depth_of(&entry.name), entry.resolved());
            let is_listable = resolved.inode.allowed & (READ | EXECUTE) == READ | EXECUTE;
            if resolved.kind == PathKind::Directory && !is_listable && depth < args.walk().depth {
                self.skipped.insert(path.clone(), format!("Permission denied: '{path}'").into());
            }
            self.examined += usize::from(depth > 0);
            if (1..=args.depth()).contains(&depth) && criteria.matches(args, &path, entry.facts)? {
                candidates.push((path.trim_start_matches("./").to_owned(), entry));
            }
        }
        let Some(pattern) = &criteria.contains else {
            self.matches.extend(candidates);
            return Ok(());
        };
        host_state.require_reads(candidates.iter().map(|(_, entry)| file_read(entry.path)))?;
        for (path, entry) in candidates {
            match host_state.answer(&file_read(entry.path)) {
                Some(Ok(ReadResult::File(Some(bytes))))
                    if contains(args, pattern, &path, bytes)? =>
                {
                    self.matches.push((path, entry));
                }
                Some(Err(error)) if error.kind == HostErrorKind::TooLarge => {
                    return Err(PlanError::failed(format!("cannot search the content: {error}")));
                }
                // As in Ansible, an unreadable file does not match.
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns whether `bytes`, the content of `path`, match `pattern` as a whole or in one line.
fn contains(args: &Args, pattern: &Pattern, path: &str, bytes: &[u8]) -> Result<bool, PlanError> {
    let text = match &args.encoding {
        None => String::from_utf8_lossy(bytes).into_owned(),
        Some(name) => {
            let unknown = |_| PlanError::failed(format!("unknown encoding: {name}"));
            Encoding::from_name(name).map_err(unknown)?.decode(bytes).map_err(|_| {
                PlanError::failed(format!(
                    "Failed to read the file {path} due to an encoding error. current encoding: {name}"
                ))
            })?
        }
    };
    let text = text.replace("\r\n", "\n");
    if args.read_whole_file {
        return pattern.matches(&text).map_err(PlanError::Failed);
    }
    for line in text.split_inclusive('\n') {
        let found = pattern.search(line).map_err(PlanError::Failed)?;
        if found.and_then(|captures| captures.get(0)).is_some_and(|found| found.start() == 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

enum NamePattern {
    Glob(glob::Pattern),
    Regex(Pattern),
}

impl NamePattern {
    fn matches(&self, name: &str) -> Result<bool, PlanError> {
        match self {
            Self::Glob(glob) => Ok(glob.matches(name)),
            Self::Regex(regex) => regex.matches(name).map_err(PlanError::Failed),
        }
    }
}

impl FindCriteria {
    fn new(host_state: &HostState, args: &Args) -> Result<Self, PlanError> {
        let compile =
            |text: &str| Pattern::new(text, RegexFlags::default()).map_err(PlanError::Failed);
        let name_pattern = |text: &String| {
            if args.use_regex {
                compile(&format!("^(?:{text})")).map(NamePattern::Regex)
            } else {
                Ok(NamePattern::Glob(fnmatch::compile(text)))
            }
        };
        let age = |age| parse_with_unit(age, "smhdw", &[1, 60, 3600, 86_400, 604_800]);
        let size = |size| parse_with_unit(size, "bkmgt", &[1, 1 << 10, 1 << 20, 1 << 30, 1 << 40]);
        let now = match &args.age {
            Some(_) => host_state.command_stdout(&CLOCK)?.and_then(|now| now.parse().ok()),
            None => Some(0),
        };
        // `contains` is documented for regular files only.
        let is_files = matches!(args.file_type, None | Some(FileTypeFilter::File));
        Ok(Self {
            patterns: args.patterns.iter().map(name_pattern).collect::<Result<_, _>>()?,
            excludes: args.excludes.iter().map(name_pattern).collect::<Result<_, _>>()?,
            contains: args.contains.as_deref().filter(|_| is_files).map(compile).transpose()?,
            age: args.age.as_deref().map(age).transpose()?,
            size: args.size.as_deref().map(size).transpose()?,
            now: now
                .ok_or_else(|| PlanError::failed("cannot read the host's clock with `date`"))?,
        })
    }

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
        let matches_any = |patterns: &[NamePattern]| -> Result<bool, PlanError> {
            for pattern in patterns {
                if pattern.matches(name)? {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        let name_matches = self.patterns.is_empty() || matches_any(&self.patterns)?;
        if !name_matches || matches_any(&self.excludes)? {
            return Ok(false);
        }
        let stamp = match args.age_stamp {
            Some(AgeStamp::Atime) => facts.inode.accessed_ns,
            Some(AgeStamp::Ctime) => facts.inode.changed_ns,
            None | Some(AgeStamp::Mtime) => facts.inode.modified_ns,
        };
        let age = self.now.saturating_sub(stamp / 1_000_000_000);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_and_sizes_have_units() {
        assert_eq!(parse_with_unit("-2d", "smhdw", &[1, 60, 3600, 86_400, 604_800]), Ok(-172_800));
        assert_eq!(parse_with_unit("10k", "bkmgt", &[1, 1024]), Ok(10_240));
        assert!(parse_with_unit("x", "b", &[1]).is_err());
    }
}
