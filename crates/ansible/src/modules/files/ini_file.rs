//! The `ini_file` module: manages an option in a section of an INI file.

use serde::Deserialize;

use super::edit::{self, EditArgs, EditableFile, ensure_final_newline, lines};
use super::results::conclude_path;
use crate::modules::args::{State, file_keys};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static INI_FILE: ModuleSpec = ModuleSpec {
    conclude: conclude_path,
    ..module_spec(
        "ini_file",
        file_keys![
            "path",
            "dest",
            "section",
            "section_has_values",
            "option",
            "value",
            "values",
            "state",
            "exclusive",
            "no_extra_spaces",
            "ignore_spaces",
            "allow_no_value",
            "create",
            "backup",
            "modify_inactive_option",
            "follow"
        ],
        &["path|dest"],
        edit::observe,
        plan,
    )
};

#[derive(Deserialize)]
struct Args {
    section: Option<String>,
    #[serde(default)]
    section_has_values: Vec<SectionCondition>,
    option: Option<String>,
    value: Option<String>,
    values: Option<Vec<String>>,
    #[serde(default)]
    state: State,
    #[serde(default = "default_true")]
    exclusive: bool,
    #[serde(default)]
    no_extra_spaces: bool,
    #[serde(default)]
    ignore_spaces: bool,
    #[serde(default)]
    allow_no_value: bool,
    #[serde(default = "default_true")]
    create: bool,
    #[serde(default = "default_true")]
    modify_inactive_option: bool,
    #[serde(default)]
    follow: bool,
}

/// An option and values that a section must contain to be selected.
#[derive(Deserialize)]
struct SectionCondition {
    option: String,
    value: Option<String>,
    #[serde(default)]
    values: Vec<String>,
}

fn default_true() -> bool {
    true
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let file: EditArgs = input.decode()?;
    if args.value.is_some() && args.values.is_some() {
        return Err(PlanError::failed("`value` and `values` are mutually exclusive"));
    }
    let mut values = args.values.clone().unwrap_or_default();
    values.extend(args.value.clone());
    let mut seen = Vec::new();
    values.retain(|value| {
        !seen.contains(value) && {
            seen.push(value.clone());
            true
        }
    });
    if args.state == State::Present && !args.allow_no_value && values.is_empty() {
        return Err(PlanError::failed("`value` is required unless `allow_no_value: true` is set"));
    }
    let path = host_state.expand_path(input, &file.path)?;
    let mut editable = EditableFile::open(host_state, &path)?;
    if editable.content.is_none() && !args.create {
        return Err(PlanError::failed(format!("Destination {} does not exist!", editable.path)));
    }
    let before = editable.content.as_deref().unwrap_or_default();
    // A byte order mark would hide the first section's header.
    let before = before.trim_prefix('\u{feff}');
    let (after, message) = apply_edit(before, &args, values);
    let after = (after != before).then_some(after);
    if after.is_some() && !args.follow && editable.path != path {
        editable = editable.replacing_link(host_state, path.clone());
    }
    let mut plan = editable.plan_edit(input, host_state, &file, after)?;
    plan.set_result("msg", message);
    plan.set_result("path", path.as_str());
    plan.report_path(input, host_state, &path);
    Ok(plan)
}

impl Args {
    fn format_option(&self, option: &str, value: Option<&str>) -> String {
        match value {
            None => format!("{option}\n"),
            Some(value) if self.no_extra_spaces => format!("{option}={value}\n"),
            Some(value) => format!("{option} = {value}\n"),
        }
    }

    fn matches_section(&self, section: &[String]) -> bool {
        self.section_has_values.iter().all(|condition| {
            let wanted = || condition.values.iter().chain(&condition.value);
            section.iter().any(|line| {
                let option_line = parse_option_line(line, &condition.option, true);
                option_line.is_some_and(|option_line| {
                    wanted().next().is_none() || wanted().any(|value| value == option_line.value)
                })
            })
        })
    }
}

/// Returns the edited text and a message that describes the edit.
fn apply_edit(text: &str, args: &Args, values: Vec<String>) -> (String, &'static str) {
    let mut lines = lines(text);
    // Ansible starts an empty file with an empty line.
    if lines.is_empty() {
        lines.push("\n".to_owned());
    }
    ensure_final_newline(&mut lines);
    let Some((start, end)) = section(&lines, args) else {
        if args.state == State::Absent {
            return (text.to_owned(), "OK");
        }
        lines.push(format!("[{}]\n", args.section.as_deref().unwrap_or_default()));
        let message = append_options(&mut lines, args, &values);
        return (lines.concat(), message);
    };
    let mut section_lines: Vec<String> = lines.get(start..end).unwrap_or_default().to_vec();
    let message = match (&args.option, args.state) {
        (Some(option), State::Present) => set_option(&mut section_lines, args, option, values),
        (Some(option), State::Absent) => {
            let before = section_lines.len();
            section_lines.retain(|line| {
                let option_line = parse_option_line(line, option, false);
                !option_line.is_some_and(|option_line| {
                    args.exclusive || values.iter().any(|v| v == option_line.value)
                })
            });
            if section_lines.len() == before { "OK" } else { "option changed" }
        }
        (None, State::Absent) => {
            section_lines.clear();
            "section removed"
        }
        (None, State::Present) => "OK",
    };
    lines.splice(start..end, section_lines);
    (lines.concat(), message)
}

/// Appends the options of a new section.
fn append_options(lines: &mut Vec<String>, args: &Args, values: &[String]) -> &'static str {
    for condition in &args.section_has_values {
        if Some(&condition.option) != args.option.as_ref() {
            for value in condition.values.iter().chain(&condition.value) {
                lines.push(args.format_option(&condition.option, Some(value)));
            }
        }
    }
    let Some(option) = &args.option else { return "only section added" };
    if values.is_empty() {
        lines.push(args.format_option(option, None));
    }
    lines.extend(values.iter().map(|value| args.format_option(option, Some(value))));
    "section and option added"
}

/// Returns the line range of the section, including its header. The unnamed section is everything
/// before the first header.
fn section(lines: &[String], args: &Args) -> Option<(usize, usize)> {
    let end_of = |start: usize| {
        let next = lines.iter().skip(start + 1).position(|line| line.starts_with('['));
        next.map_or(lines.len(), |next| start + 1 + next)
    };
    let Some(name) = args.section.as_deref().filter(|name| !name.is_empty()) else {
        return Some((
            0,
            lines.iter().position(|line| line.starts_with('[')).unwrap_or(lines.len()),
        ));
    };
    let is_header = |line: &String| {
        let title = line.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        title.is_some_and(|(title, _)| title.trim() == name.trim())
    };
    let starts = lines.iter().enumerate().filter(|(_, line)| is_header(line));
    let sections = starts.map(|(start, _)| (start, end_of(start)));
    let is_selected = |(start, end): &(usize, usize)| {
        args.matches_section(lines.get(*start..*end).unwrap_or_default())
    };
    sections.into_iter().find(is_selected)
}

/// The value of a line that sets the option.
struct IniOptionLine<'a> {
    value: &'a str,
    commented: bool,
}

fn parse_option_line<'a>(
    line: &'a str,
    option: &str,
    include_commented: bool,
) -> Option<IniOptionLine<'a>> {
    let is_blank = |c: char| c == ' ' || c == '\t';
    let line = line.trim_end_matches(['\r', '\n']).trim_start_matches(is_blank);
    let active = line.strip_prefix(option);
    let commented = line.strip_prefix(['#', ';']).filter(|_| include_commented && active.is_none());
    let rest = match commented {
        Some(rest) => rest.trim_start_matches(is_blank).strip_prefix(option)?,
        None => active?,
    };
    let rest = rest.trim_start_matches(is_blank);
    let value = if rest.is_empty() { "" } else { rest.strip_prefix('=')? };
    Some(IniOptionLine {
        value: value.trim_start_matches(is_blank),
        commented: commented.is_some(),
    })
}

/// Sets `option` to `values` in `section_lines`. Returns a message that describes the edit.
fn set_option(
    section_lines: &mut Vec<String>,
    args: &Args,
    option: &str,
    values: Vec<String>,
) -> &'static str {
    let before = section_lines.clone();
    let mut missing = values;
    let without_value = missing.is_empty();
    let mut handled = vec![false; section_lines.len()];
    let rewrite_line = |line: &mut String, value: Option<&str>| {
        let new = args.format_option(option, value);
        let same = parse_option_line(line, option, false).is_some_and(|option_line| {
            args.ignore_spaces && !option_line.commented && Some(option_line.value) == value
        });
        if !same {
            *line = new;
        }
    };
    // First, keep the lines that already have a wanted value.
    for (line, handled) in section_lines.iter_mut().zip(&mut handled) {
        let Some(option_line) = parse_option_line(line, option, args.modify_inactive_option) else {
            continue;
        };
        let missing_index = missing.iter().position(|value| value == option_line.value);
        if let Some(missing_index) = missing_index {
            let value = missing.remove(missing_index);
            rewrite_line(line, Some(&value));
            *handled = true;
        } else if without_value && args.allow_no_value {
            rewrite_line(line, None);
            return if *section_lines == before { "OK" } else { "option changed" };
        }
    }
    // Then reuse the option's other lines for the missing values, and remove the rest.
    if args.exclusive && !args.allow_no_value {
        let mut index = 0;
        section_lines.retain_mut(|line| {
            let is_handled = handled.get(index).copied().unwrap_or_default();
            index += 1;
            // The section header is never an option, whatever its name.
            let sets_option =
                parse_option_line(line, option, args.modify_inactive_option).is_some();
            if is_handled || !sets_option {
                return true;
            }
            if missing.is_empty() {
                return false;
            }
            rewrite_line(line, Some(&missing.remove(0)));
            true
        });
    }
    let changed = *section_lines != before;
    let is_text = |line: &String| {
        let line = line.trim();
        !line.is_empty() && !line.starts_with(['#', ';'])
    };
    let end = section_lines.iter().rposition(is_text).map_or(0, |last| last + 1);
    let mut new: Vec<String> =
        missing.iter().map(|value| args.format_option(option, Some(value))).collect();
    if without_value && args.allow_no_value {
        new.push(args.format_option(option, None));
    }
    let added = !new.is_empty();
    section_lines.splice(end..end, new);
    match () {
        () if added => "option added",
        () if changed => "option changed",
        () => "OK",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::modules::tests::edited;

    #[test]
    fn an_option_is_set_in_its_section() {
        let text = "a = 0\n[one]\nport = 1\n;user = x\n\n[two]\nport = 2\n";
        for (args, after) in [
            (
                json!({"section": "one", "option": "port", "value": "3"}),
                "a = 0\n[one]\nport = 3\n;user = x\n\n[two]\nport = 2\n",
            ),
            (
                json!({"section": "one", "option": "user", "value": "y"}),
                "a = 0\n[one]\nport = 1\nuser = y\n\n[two]\nport = 2\n",
            ),
            (
                json!({"section": "one", "option": "new", "value": 5, "no_extra_spaces": true}),
                "a = 0\n[one]\nport = 1\nnew=5\n;user = x\n\n[two]\nport = 2\n",
            ),
            (json!({"section": "two", "option": "port", "value": 2}), text),
            (
                json!({"section": "three", "option": "k", "value": "v"}),
                "a = 0\n[one]\nport = 1\n;user = x\n\n[two]\nport = 2\n[three]\nk = v\n",
            ),
            (
                json!({"section": "two", "option": "port", "values": ["2", "4"]}),
                "a = 0\n[one]\nport = 1\n;user = x\n\n[two]\nport = 2\nport = 4\n",
            ),
            (json!({"section": "two", "state": "absent"}), "a = 0\n[one]\nport = 1\n;user = x\n\n"),
            (
                json!({"section": "two", "option": "port", "state": "absent"}),
                "a = 0\n[one]\nport = 1\n;user = x\n\n[two]\n",
            ),
            (
                json!({"option": "a", "value": 1}),
                "a = 1\n[one]\nport = 1\n;user = x\n\n[two]\nport = 2\n",
            ),
            (
                json!({"section": "one", "option": "skip", "allow_no_value": true}),
                "a = 0\n[one]\nport = 1\nskip\n;user = x\n\n[two]\nport = 2\n",
            ),
        ] {
            assert_eq!(edited("ini_file", args.clone(), text).unwrap(), after, "{args}");
        }
        let new = json!({"section": "s", "option": "k", "value": "v"});
        assert_eq!(edited("ini_file", new, "").unwrap(), "\n[s]\nk = v\n");
    }
}
