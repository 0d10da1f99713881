//! The `lineinfile` module: ensures that a line is present in or absent from a file.

use k3sup_rs_template::pattern::{Pattern, RegexFlags, expand};
use serde::Deserialize;

use super::edit::{self, EditArgs, EditableFile, ensure_final_newline, lines, trim_line_ending};
use crate::modules::args::{State, file_keys};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static LINEINFILE: ModuleSpec = module_spec(
    "lineinfile",
    file_keys![
        "path",
        "dest",
        "destfile",
        "name",
        "state",
        "regexp",
        "regex",
        "search_string",
        "line",
        "value",
        "insertafter",
        "insertbefore",
        "backrefs",
        "create",
        "backup",
        "firstmatch",
        "validate"
    ],
    &["path|dest|destfile|name"],
    edit::observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    state: State,
    #[serde(alias = "regex")]
    regexp: Option<String>,
    search_string: Option<String>,
    #[serde(alias = "value")]
    line: Option<String>,
    insertafter: Option<String>,
    insertbefore: Option<String>,
    #[serde(default)]
    backrefs: bool,
    #[serde(default)]
    create: bool,
    #[serde(default)]
    firstmatch: bool,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let file: EditArgs = input.decode()?;
    validate_args(&args)?;
    let Some(editable) =
        EditableFile::open_for_edit(input, host_state, &file, args.state, args.create)?
    else {
        let mut plan = ModulePlan::default();
        plan.set_result("msg", "file not present");
        return Ok(plan);
    };
    let mut lines = lines(editable.content.as_deref().unwrap_or_default());
    let matcher = LineMatcher::from_args(&args).map_err(PlanError::Failed)?;
    let before = lines.len();
    let message = match args.state {
        State::Present => ensure_present(&mut lines, &args, &matcher),
        State::Absent => ensure_absent(&mut lines, &args, &matcher),
    };
    let message = message.map_err(PlanError::Failed)?;
    let (path, after) = (editable.path.clone(), message.is_some().then(|| lines.concat()));
    let mut plan = editable.plan_edit(input, host_state, &file, after)?;
    edit::set_line_result(&mut plan, host_state, &path, &message.unwrap_or_default());
    warn_of_empty_pattern(&mut plan, &args);
    plan.set_result("backup", "");
    if args.state == State::Absent {
        plan.set_result("found", before - lines.len());
    }
    Ok(plan)
}

/// Warns of an empty pattern, which is usually an empty variable. Playbooks match on Ansible's
/// wording.
fn warn_of_empty_pattern(plan: &mut ModulePlan, args: &Args) {
    let (name, advice) = match (args.regexp.as_deref(), args.search_string.as_deref()) {
        (Some(""), _) => (
            "regular expression",
            " If this is desired, use '^' to match every line in the file and avoid this warning.",
        ),
        (_, Some("")) => ("search string", ""),
        _ => return,
    };
    plan.warn(format!(
        "The {name} is an empty string, which will match every line in the file. This may have \
         unintended consequences, such as replacing the last line in the file rather than \
         appending.{advice}"
    ));
}

fn validate_args(args: &Args) -> Result<(), PlanError> {
    let both_set = |one: &Option<String>, other: &Option<String>| one.is_some() && other.is_some();
    let reason = if both_set(&args.insertafter, &args.insertbefore) {
        "`insertafter` and `insertbefore` are mutually exclusive"
    } else if both_set(&args.regexp, &args.search_string) {
        "`regexp` and `search_string` are mutually exclusive"
    } else if args.state == State::Present && args.line.is_none() {
        "`line` is missing: it is required with `state: present`"
    } else if args.state == State::Present && args.backrefs && args.regexp.is_none() {
        "`backrefs` needs `regexp`"
    } else if args.line.is_none() && args.regexp.is_none() && args.search_string.is_none() {
        "one of `line`, `regexp` and `search_string` is needed"
    } else {
        return Ok(());
    };
    Err(PlanError::failed(reason))
}

/// The criterion that selects the line to edit.
enum LineMatcher {
    Pattern(Pattern),
    Part(String),
    /// Only an exact match of `line`.
    Whole,
}

impl LineMatcher {
    fn from_args(args: &Args) -> Result<Self, String> {
        match (&args.regexp, &args.search_string) {
            (Some(regexp), _) => Pattern::new(regexp, RegexFlags::default()).map(Self::Pattern),
            (None, Some(part)) => Ok(Self::Part(part.clone())),
            (None, None) => Ok(Self::Whole),
        }
    }

    fn matches_line(&self, line: &str) -> Result<bool, String> {
        match self {
            Self::Pattern(pattern) => pattern.matches(line),
            Self::Part(part) => Ok(line.contains(part)),
            Self::Whole => Ok(false),
        }
    }
}

/// Returns the index of the last line that satisfies `predicate`, or of the first if `first` is
/// set.
fn find_line(
    lines: &[String],
    first: bool,
    mut predicate: impl FnMut(&str) -> Result<bool, String>,
) -> Result<Option<usize>, String> {
    let mut found = None;
    for (index, line) in lines.iter().enumerate() {
        if predicate(line)? {
            found = Some(index);
            if first {
                break;
            }
        }
    }
    Ok(found)
}

/// Ensures that the line is in `lines`. Returns a message if anything changed.
fn ensure_present(
    lines: &mut Vec<String>,
    args: &Args,
    matcher: &LineMatcher,
) -> Result<Option<String>, String> {
    let line = args.line.as_deref().unwrap_or_default();
    let matched = find_line(lines, args.firstmatch, |candidate| matcher.matches_line(candidate))?;
    let position = match matched {
        Some(position) => Some(position),
        None => find_line(lines, false, |candidate| Ok(trim_line_ending(candidate) == line))?,
    };
    if let Some(position) = position.and_then(|position| lines.get_mut(position)) {
        let mut new = match matcher {
            LineMatcher::Pattern(pattern) if args.backrefs && matched.is_some() => {
                pattern.check_replacement(line)?;
                let captures = pattern.search(position)?;
                captures.map_or_else(String::new, |captures| expand(&captures, line))
            }
            _ => line.to_owned(),
        };
        if !new.ends_with('\n') {
            new.push('\n');
        }
        if *position == new {
            return Ok(None);
        }
        *position = new;
        return Ok(Some("line replaced".to_owned()));
    }
    // Without a match, the backreferences in the line cannot be expanded.
    if args.backrefs {
        return Ok(None);
    }
    let index = insertion_index(lines, args)?;
    if index == lines.len() {
        ensure_final_newline(lines);
    }
    lines.insert(index, format!("{line}\n"));
    Ok(Some("line added".to_owned()))
}

/// Returns the index at which a new line is inserted.
fn insertion_index(lines: &[String], args: &Args) -> Result<usize, String> {
    let (anchor, offset) = match (&args.insertafter, &args.insertbefore) {
        (Some(anchor), _) => (anchor, 1),
        (None, Some(anchor)) => (anchor, 0),
        (None, None) => return Ok(lines.len()),
    };
    match anchor.as_str() {
        "BOF" => return Ok(0),
        "EOF" => return Ok(lines.len()),
        _ => {}
    }
    let anchor = Pattern::new(anchor, RegexFlags::default())?;
    let found = find_line(lines, args.firstmatch, |line| anchor.matches(line))?;
    Ok(found.map_or(lines.len(), |index| index + offset))
}

/// Removes the matching lines from `lines`. Returns a message if anything changed.
fn ensure_absent(
    lines: &mut Vec<String>,
    args: &Args,
    matcher: &LineMatcher,
) -> Result<Option<String>, String> {
    let line = args.line.as_deref().unwrap_or_default();
    let mut remaining = Vec::new();
    for candidate in lines.iter() {
        let is_match = match matcher {
            LineMatcher::Whole => trim_line_ending(candidate) == line,
            matcher => matcher.matches_line(candidate)?,
        };
        if !is_match {
            remaining.push(candidate.clone());
        }
    }
    let removed = lines.len() - remaining.len();
    *lines = remaining;
    Ok((removed > 0).then(|| format!("{removed} line(s) removed")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::modules::tests::edited;

    #[test]
    fn lines_are_replaced_added_or_removed() {
        let text = "# a\nPORT=1\nPORT=2\n# end\n";
        for (args, after) in [
            (json!({"regexp": "^PORT=", "line": "PORT=3"}), "# a\nPORT=1\nPORT=3\n# end\n"),
            (
                json!({"regexp": "^PORT=", "line": "PORT=3", "firstmatch": true}),
                "# a\nPORT=3\nPORT=2\n# end\n",
            ),
            (json!({"line": "PORT=2"}), text),
            (json!({"line": "X"}), "# a\nPORT=1\nPORT=2\n# end\nX\n"),
            (json!({"line": "X", "insertbefore": "BOF"}), "X\n# a\nPORT=1\nPORT=2\n# end\n"),
            (json!({"line": "X", "insertafter": "^PORT"}), "# a\nPORT=1\nPORT=2\nX\n# end\n"),
            (json!({"line": "X", "insertbefore": "^PORT"}), "# a\nPORT=1\nX\nPORT=2\n# end\n"),
            (json!({"line": "X", "insertafter": "nowhere"}), "# a\nPORT=1\nPORT=2\n# end\nX\n"),
            (
                json!({"regexp": "^PORT=(2)", "line": r"PORT=\g<1>0", "backrefs": true}),
                "# a\nPORT=1\nPORT=20\n# end\n",
            ),
            (json!({"regexp": "^NO=(.)", "line": r"\1", "backrefs": true}), text),
            (json!({"search_string": "PORT", "state": "absent"}), "# a\n# end\n"),
            (json!({"regexp": "^PORT=(?!2)", "state": "absent"}), "# a\nPORT=2\n# end\n"),
        ] {
            assert_eq!(edited("lineinfile", args.clone(), text).unwrap(), after, "{args}");
        }
    }

    #[test]
    fn missing_final_newline_is_added() {
        assert_eq!(edited("lineinfile", json!({"line": "b"}), "a").unwrap(), "a\nb\n");
        assert_eq!(edited("lineinfile", json!({"line": "a"}), "a").unwrap(), "a\n");
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for (args, reason) in [
            (json!({"state": "present"}), "`line`"),
            (json!({"line": "x", "backrefs": true}), "`regexp`"),
            (json!({"line": "x", "insertafter": "a", "insertbefore": "b"}), "mutually exclusive"),
            (json!({"line": "x", "regexp": "("}), "regular expression"),
        ] {
            assert!(edited("lineinfile", args, "").unwrap_err().contains(reason), "{reason}");
        }
    }
}
