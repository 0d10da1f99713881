//! The `replace` module: replaces all matches of a pattern in a file.

use k3sup_rs_template::Encoding;
use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use serde::Deserialize;

use super::edit::{self, EditArgs, EditableFile};
use crate::modules::args::file_keys;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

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
    let flags = RegexFlags { multi_line: true, ..RegexFlags::default() };
    let pattern = Pattern::new(&args.regexp, flags).map_err(PlanError::Failed)?;
    pattern.check_replacement(&args.replace).map_err(|error| {
        PlanError::failed(format!("Unable to process replace due to error: {error}"))
    })?;
    // The default encoding also leaves bytes that are not UTF-8 as they are.
    let encoding = args.encoding.as_deref().filter(|name| !name.eq_ignore_ascii_case("utf-8"));
    let encoding = encoding.map(Encoding::from_name).transpose().map_err(PlanError::Failed)?;
    let path = host_state.expand_path(input, &file.path)?;
    let editable = EditableFile::open_encoded(host_state, &path, encoding)?;
    let Some(before) = editable.content.clone() else {
        return Err(PlanError::failed(format!("Path {path} does not exist !")));
    };
    let (after, message) = match section_range(&before, &args).map_err(PlanError::Failed)? {
        None => (None, "Pattern for before/after params did not match the given file".to_owned()),
        Some((start, end)) => {
            let (head, rest) = before.split_at(start);
            let (middle, tail) = rest.split_at(end - start);
            match pattern.replace_all(middle, &args.replace).map_err(PlanError::Failed)? {
                (new, _) if new == middle => (None, String::new()),
                (new, count) => {
                    (Some(format!("{head}{new}{tail}")), format!("{count} replacements made"))
                }
            }
        }
    };
    let has_diff = input.diff && after.is_some();
    let mut plan = editable.plan_edit(input, host_state, &file, after)?;
    if !has_diff {
        plan.result.remove("diff");
    }
    plan.set_result("msg", message);
    plan.set_result("rc", 0);
    Ok(plan)
}

/// Returns the range of `text` that follows the `after` pattern and precedes the `before` pattern.
/// An unset pattern does not limit the range. Returns `None` if the given patterns do not match.
fn section_range(text: &str, args: &Args) -> Result<Option<(usize, usize)>, String> {
    let non_empty = |pattern: &Option<String>| pattern.clone().filter(|text| !text.is_empty());
    let pattern = match (non_empty(&args.after), non_empty(&args.before)) {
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
