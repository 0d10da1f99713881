//! The `replace` module: replaces all matches of a pattern in a file.

use serde::Deserialize;

use super::edit::{self, EditArgs, EditableFile};
use crate::modules::args::file_keys;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};
use crate::pattern::{Pattern, RegexFlags};

pub(crate) static REPLACE: ModuleSpec = module_spec(
    "replace",
    file_keys![
        "path", "dest", "destfile", "name", "regexp", "replace", "after", "before", "backup",
        "validate", "encoding"
    ],
    &["path|dest|destfile|name", "regexp"],
    edit::observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    regexp: String,
    #[serde(default)]
    replace: String,
    after: Option<String>,
    before: Option<String>,
    encoding: Option<String>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let file: EditArgs = input.decode()?;
    let encoding = args.encoding.as_deref().unwrap_or("utf-8").to_lowercase();
    if !["utf-8", "utf8", "ascii", "latin-1", "iso-8859-1"].contains(&encoding.as_str()) {
        let reason = format!("the encoding {encoding} is not supported; use utf-8 or latin-1");
        return Err(PlanError::failed(reason));
    }
    let editable = EditableFile::open(host_state, &host_state.expand_path(input, &file.path)?)?;
    let Some(before) = editable.content.clone() else {
        return Err(PlanError::failed(format!("{} does not exist", editable.path)));
    };
    let Some((start, end)) = section_range(&before, &args).map_err(PlanError::Failed)? else {
        let mut plan = ModulePlan::default();
        plan.set_result(
            "msg",
            "the `after` or `before` pattern was not found in the file, so nothing was replaced",
        );
        return Ok(plan);
    };
    let (head, rest) = before.split_at(start);
    let (middle, tail) = rest.split_at(end - start);
    let flags = RegexFlags { multi_line: true, ..RegexFlags::default() };
    let replaced = Pattern::new(&args.regexp, flags)
        .and_then(|pattern| pattern.replace_all(middle, &args.replace));
    let (new, count) = replaced.map_err(PlanError::Failed)?;
    if new == middle {
        let mut plan = editable.plan_unchanged(input, host_state)?;
        plan.set_result("msg", "");
        return Ok(plan);
    }
    let mut plan = editable.plan_write(input, host_state, &file, format!("{head}{new}{tail}"))?;
    plan.set_result("msg", format!("{count} replacements made"));
    plan.set_result("rc", 0);
    Ok(plan)
}

/// Returns the range of `text` that follows the `after` pattern and precedes the `before` pattern.
/// An unset pattern does not limit the range. Returns `None` if the given patterns do not match.
fn section_range(text: &str, args: &Args) -> Result<Option<(usize, usize)>, String> {
    let pattern = match (&args.after, &args.before) {
        (None, None) => return Ok(Some((0, text.len()))),
        (Some(after), Some(before)) => format!("{after}(?P<subsection>.*?){before}"),
        (Some(after), None) => format!("{after}(?P<subsection>.*)"),
        (None, Some(before)) => format!("(?P<subsection>.*){before}"),
    };
    let flags = RegexFlags { dot_all: true, ..RegexFlags::default() };
    let pattern = Pattern::new(&pattern, flags)?;
    let captures = pattern.search(text)?;
    Ok(captures
        .and_then(|captures| captures.name("subsection"))
        .map(|part| (part.start(), part.end())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::modules::tests::edited;

    #[test]
    fn matches_are_replaced_within_the_selected_section() {
        let text = "[x]\nkey=1\nkey=2\n[y]\nkey=3\n";
        for (args, after) in [
            (json!({"regexp": "^key=", "replace": "k="}), "[x]\nk=1\nk=2\n[y]\nk=3\n"),
            (json!({"regexp": "^key=.*\n"}), "[x]\n[y]\n"),
            (
                json!({"regexp": "(\\d)", "replace": "\\g<1>0", "after": "\\[x\\]", "before": "\\[y\\]"}),
                "[x]\nkey=10\nkey=20\n[y]\nkey=3\n",
            ),
            (
                json!({"regexp": "\\d$", "replace": "0", "after": "\\[y\\]"}),
                "[x]\nkey=1\nkey=2\n[y]\nkey=0\n",
            ),
            (json!({"regexp": "1", "replace": "0", "after": "nowhere"}), text),
        ] {
            assert_eq!(edited("replace", args.clone(), text).unwrap(), after, "{args}");
        }
    }
}
