//! The `lineinfile` module: ensures that a line is present in or absent from a file.

use serde::Deserialize;

use super::args::{State, file_keys};
use super::edit::{self, Edited, Text, bare, close, lines};
use super::types::{Input, ModulePlan, PlanError, Spec, World, plain};
use crate::pattern::{Flags, Pattern, expand};

pub(super) static LINEINFILE: Spec = plain(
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

fn plan(input: &Input, world: &World) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let file: Edited = input.decode()?;
    check(&args)?;
    let Some(text) = Text::of(input, world, &file, args.state, args.create)? else {
        let mut plan = ModulePlan::default();
        plan.say("msg", "file not present");
        return Ok(plan);
    };
    let mut lines = lines(text.content.as_deref().unwrap_or_default());
    let target = Target::of(&args).map_err(PlanError::Failed)?;
    let before = lines.len();
    let message = match args.state {
        State::Present => present(&mut lines, &args, &target),
        State::Absent => absent(&mut lines, &args, &target),
    };
    let message = message.map_err(PlanError::Failed)?;
    let mut plan = match &message {
        Some(_) => text.become_text(input, world, &file, lines.concat())?,
        None => text.stay(input, world)?,
    };
    plan.say("msg", message.unwrap_or_default());
    plan.say("backup", "");
    if args.state == State::Absent {
        plan.say("found", before - lines.len());
    }
    Ok(plan)
}

fn check(args: &Args) -> Result<(), PlanError> {
    let given = |one: &Option<String>, other: &Option<String>| one.is_some() && other.is_some();
    let why = if given(&args.insertafter, &args.insertbefore) {
        "`insertafter` and `insertbefore` exclude each other"
    } else if given(&args.regexp, &args.search_string) {
        "`regexp` and `search_string` are mutually exclusive"
    } else if args.state == State::Present && args.line.is_none() {
        "`line` is missing"
    } else if args.state == State::Present && args.backrefs && args.regexp.is_none() {
        "`backrefs` needs `regexp`"
    } else if args.line.is_none() && args.regexp.is_none() && args.search_string.is_none() {
        "one of `line`, `regexp` and `search_string` is needed"
    } else {
        return Ok(());
    };
    Err(PlanError::failed(why))
}

/// The criterion that selects the line to edit.
enum Target {
    Pattern(Pattern),
    Part(String),
    /// Only an exact match of `line`.
    Whole,
}

impl Target {
    fn of(args: &Args) -> Result<Self, String> {
        match (&args.regexp, &args.search_string) {
            (Some(regexp), _) => Pattern::new(regexp, Flags::default()).map(Self::Pattern),
            (None, Some(part)) => Ok(Self::Part(part.clone())),
            (None, None) => Ok(Self::Whole),
        }
    }

    fn is(&self, line: &str) -> Result<bool, String> {
        match self {
            Self::Pattern(pattern) => pattern.matches(line),
            Self::Part(part) => Ok(line.contains(part)),
            Self::Whole => Ok(false),
        }
    }
}

/// Returns the index of the last line that satisfies `is`, or of the first if `first` is set.
fn find(
    lines: &[String],
    first: bool,
    mut is: impl FnMut(&str) -> Result<bool, String>,
) -> Result<Option<usize>, String> {
    let mut found = None;
    for (at, line) in lines.iter().enumerate() {
        if is(line)? {
            found = Some(at);
            if first {
                break;
            }
        }
    }
    Ok(found)
}

/// Ensures that the line is in `lines`. Returns a message if anything changed.
fn present(
    lines: &mut Vec<String>,
    args: &Args,
    target: &Target,
) -> Result<Option<String>, String> {
    let line = args.line.as_deref().unwrap_or_default();
    let matched = find(lines, args.firstmatch, |each| target.is(each))?;
    let place = match matched {
        Some(place) => Some(place),
        None => find(lines, false, |each| Ok(bare(each) == line))?,
    };
    if let Some(place) = place.and_then(|place| lines.get_mut(place)) {
        let mut new = match target {
            Target::Pattern(pattern) if args.backrefs && matched.is_some() => {
                pattern.search(place)?.map_or_else(String::new, |found| expand(&found, line))
            }
            _ => line.to_owned(),
        };
        if !new.ends_with('\n') {
            new.push('\n');
        }
        if *place == new {
            return Ok(None);
        }
        *place = new;
        return Ok(Some("line replaced".to_owned()));
    }
    // Without a match, the backreferences in the line cannot be expanded.
    if args.backrefs {
        return Ok(None);
    }
    let at = insertion(lines, args)?;
    if at == lines.len() {
        close(lines);
    }
    lines.insert(at, format!("{line}\n"));
    Ok(Some("line added".to_owned()))
}

/// Returns the index at which a new line is inserted.
fn insertion(lines: &[String], args: &Args) -> Result<usize, String> {
    let (anchor, behind) = match (&args.insertafter, &args.insertbefore) {
        (Some(anchor), _) => (anchor, 1),
        (None, Some(anchor)) => (anchor, 0),
        (None, None) => return Ok(lines.len()),
    };
    match anchor.as_str() {
        "BOF" => return Ok(0),
        "EOF" => return Ok(lines.len()),
        _ => {}
    }
    let anchor = Pattern::new(anchor, Flags::default())?;
    let found = find(lines, args.firstmatch, |line| anchor.matches(line))?;
    Ok(found.map_or(lines.len(), |at| at + behind))
}

/// Removes the matching lines from `lines`. Returns a message if anything changed.
fn absent(lines: &mut Vec<String>, args: &Args, target: &Target) -> Result<Option<String>, String> {
    let line = args.line.as_deref().unwrap_or_default();
    let mut kept = Vec::new();
    for each in lines.iter() {
        let is = match target {
            Target::Whole => bare(each) == line,
            target => target.is(each)?,
        };
        if !is {
            kept.push(each.clone());
        }
    }
    let gone = lines.len() - kept.len();
    *lines = kept;
    Ok((gone > 0).then(|| format!("{gone} line(s) removed")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::edited;

    #[test]
    fn a_line_is_replaced_added_or_left_where_it_belongs() {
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
    fn a_last_line_without_an_end_gets_one() {
        assert_eq!(edited("lineinfile", json!({"line": "b"}), "a").unwrap(), "a\nb\n");
        assert_eq!(edited("lineinfile", json!({"line": "a"}), "a").unwrap(), "a\n");
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        for (args, why) in [
            (json!({"state": "present"}), "`line`"),
            (json!({"line": "x", "backrefs": true}), "`regexp`"),
            (json!({"line": "x", "insertafter": "a", "insertbefore": "b"}), "exclude"),
            (json!({"line": "x", "regexp": "("}), "regular expression"),
        ] {
            assert!(edited("lineinfile", args, "").unwrap_err().contains(why), "{why}");
        }
    }
}
