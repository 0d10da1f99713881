//! The files that Helm leaves out of a chart's directory. They stay on the control node, and do not
//! count as a change. Helm applies the rules again, so one that is not understood here does no harm.

use glob::{MatchOptions, Pattern};

pub(super) const FILE_NAME: &str = ".helmignore";

/// The rule that Helm adds to those of every chart.
pub(super) const DEFAULT_RULE: &str = "templates/.?*";

/// Returns whether one of the lines in `rules` excludes `path`, which is relative to the chart.
pub(super) fn is_ignored(rules: &str, path: &str, is_directory: bool) -> bool {
    let lines = rules.trim_start_matches('\u{feff}').lines().map(str::trim);
    let mut rules = lines.filter(|it| !it.is_empty() && !it.starts_with('#') && !it.contains('\\'));
    path != FILE_NAME
        && rules.any(|rule| match rule.strip_prefix('!') {
            // Unlike in Git, such a rule excludes everything else.
            Some(rule) => matches(rule, path, is_directory) == Some(false),
            None => matches(rule, path, is_directory) == Some(true),
        })
}

fn matches(rule: &str, path: &str, is_directory: bool) -> Option<bool> {
    let glob = rule.trim_suffix('/');
    let subject = if glob.contains('/') { path } else { path.rsplit('/').next()? };
    // Go negates a class with `^`, and takes `!` literally.
    let glob = Some(glob.trim_prefix('/')).filter(|it| !it.contains("[!"))?;
    let pattern = Pattern::new(&glob.replace("[^", "[!")).ok()?;
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    Some((is_directory || !rule.ends_with('/')) && pattern.matches_with(subject, options))
}
