//! The `--exclude` and `--include` rules of rsync(1).

use k3sup_rs_template::pattern::{Pattern, RegexFlags};

use crate::modules::types::PlanError;

/// The rules of a transfer. The first one that matches a path decides.
pub(crate) struct RsyncFilter(Vec<Rule>);

struct Rule {
    excludes: bool,
    /// Whether the pattern ends in a slash, which matches directories only.
    needs_directory: bool,
    pattern: Pattern,
}

impl RsyncFilter {
    /// Parses `rsync_opts`. No other options are supported.
    pub(crate) fn parse(options: &[String]) -> Result<Self, PlanError> {
        let mut rules = Vec::new();
        let mut options = options.iter().map(|option| option.trim());
        while let Some(option) = options.next() {
            let (name, value) = option.split_once(['=', ' ']).unzip();
            let name = name.unwrap_or(option);
            if !matches!(name, "--exclude" | "--include") {
                return Err(PlanError::failed(format!(
                    "the rsync option `{option}` is not supported; only --exclude and --include are"
                )));
            }
            let value =
                value.or_else(|| options.next()).unwrap_or_default().trim_matches(['"', '\'']);
            let regex = to_regex(value.trim_end_matches('/'));
            rules.push(Rule {
                excludes: name == "--exclude",
                needs_directory: value.ends_with('/'),
                pattern: Pattern::new(&regex, RegexFlags::default()).map_err(PlanError::Failed)?,
            });
        }
        Ok(Self(rules))
    }

    /// Returns whether `path`, relative to the root of the transfer, or a parent of it is excluded.
    pub(crate) fn excludes(&self, path: &str, is_directory: bool) -> bool {
        let parents = path.match_indices('/').filter_map(|(index, _)| path.get(..index));
        parents.map(|parent| (parent, true)).chain([(path, is_directory)]).any(
            |(path, is_directory)| {
                let matches = |rule: &&Rule| {
                    (is_directory || !rule.needs_directory)
                        && rule.pattern.matches(path) == Ok(true)
                };
                !path.is_empty() && self.0.iter().find(matches).is_some_and(|rule| rule.excludes)
            },
        )
    }
}

/// Converts a pattern to a regular expression. A leading slash anchors it at the root of the
/// transfer; otherwise it matches the last components of a path. Only `**` matches a slash.
fn to_regex(pattern: &str) -> String {
    let (start, pattern) =
        pattern.strip_prefix('/').map_or(("(?:^|/)", pattern), |rest| ("^", rest));
    let (pattern, end) =
        pattern.strip_suffix("/***").map_or((pattern, ""), |rest| (rest, "(?:/.*)?"));
    let parts: Vec<String> = pattern.split("**").map(glob_body).collect();
    format!("(?s){start}{}{end}\\Z", parts.join(".*"))
}

/// Converts a shell glob to a regular expression without anchors, in which no wildcard matches a slash.
fn glob_body(glob: &str) -> String {
    let mut out = String::new();
    let mut rest = glob.chars();
    while let Some(ch) = rest.next() {
        match ch {
            '*' => out.push_str("[^/]*"),
            '?' => out.push_str("[^/]"),
            '[' => {
                let after = rest.as_str();
                let first = after.trim_prefix('!');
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
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_rsync() {
        for (options, path, is_directory, excluded) in [
            (&["--exclude=/x"][..], "x/a", false, true),
            (&["--exclude=/x"], "a/x", false, false),
            (&["--exclude=x"], "a/x/b", false, true),
            (&["--exclude", "b/c"], "a/b/c", false, true),
            (&["--exclude=b/c"], "ab/c", false, false),
            (&["--exclude=cache/"], "a/cache", false, false),
            (&["--exclude=cache/"], "a/cache", true, true),
            (&["--exclude=/a/*.o"], "a/b/c.o", false, false),
            (&["--exclude=/a/**.o"], "a/b/c.o", false, true),
            (&["--include=keep.log", "--exclude=*.log"], "a/keep.log", false, false),
            (&["--include=keep.log", "--exclude=*.log"], "a/b.log", false, true),
            (&["--exclude=*"], "", true, false),
        ] {
            let options: Vec<String> = options.iter().map(ToString::to_string).collect();
            let filter = RsyncFilter::parse(&options).unwrap();
            assert_eq!(filter.excludes(path, is_directory), excluded, "{options:?} {path}");
        }
        assert!(RsyncFilter::parse(&["--chmod=F644".to_owned()]).is_err());
    }
}
