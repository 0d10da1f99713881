//! The `blockinfile` module: manages a block of lines between two markers in a file.

use k3sup_rs_template::pattern::{Pattern, RegexFlags};
use serde::Deserialize;

use super::edit::{self, EditArgs, EditableFile, ensure_final_newline, lines};
use crate::modules::args::{State, file_keys};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec,
};

pub(crate) static BLOCKINFILE: ModuleSpec = module_spec(
    "blockinfile",
    file_keys![
        "path",
        "dest",
        "destfile",
        "name",
        "state",
        "marker",
        "marker_begin",
        "marker_end",
        "block",
        "content",
        "insertafter",
        "insertbefore",
        "create",
        "backup",
        "validate",
        "append_newline",
        "prepend_newline"
    ],
    &["path|dest|destfile|name"],
    edit::observe,
    plan,
);

#[derive(Deserialize)]
struct Args {
    #[serde(default)]
    state: State,
    marker: Option<String>,
    marker_begin: Option<String>,
    marker_end: Option<String>,
    #[serde(alias = "content", default)]
    block: String,
    insertafter: Option<String>,
    insertbefore: Option<String>,
    #[serde(default)]
    create: bool,
    #[serde(default)]
    append_newline: bool,
    #[serde(default)]
    prepend_newline: bool,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let file: EditArgs = input.decode()?;
    if args.insertafter.is_some() && args.insertbefore.is_some() {
        return Err(PlanError::failed("`insertafter` and `insertbefore` are mutually exclusive"));
    }
    let Some(editable) =
        EditableFile::open_for_edit(input, host_state, &file, args.state, args.create)?
    else {
        let mut plan = ModulePlan::default();
        plan.set_result("msg", format!("File {} not present", file.path));
        return Ok(plan);
    };
    let before = editable.content.clone().unwrap_or_default();
    let after = with_block(&before, &args).map_err(PlanError::Failed)?;
    let is_new = editable.content.is_none();
    let message = match () {
        () if is_new => "File created",
        () if after == before => "",
        () if args.state == State::Absent || args.block.is_empty() => "Block removed",
        () => "Block inserted",
    };
    let (path, after) = (editable.path.clone(), (is_new || after != before).then_some(after));
    let mut plan = editable.plan_edit(input, host_state, &file, after)?;
    edit::set_line_result(&mut plan, host_state, &path, message);
    Ok(plan)
}

/// Returns `text` with the block inserted, updated or removed.
fn with_block(text: &str, args: &Args) -> Result<String, String> {
    let marker = args.marker.as_deref().unwrap_or("# {mark} ANSIBLE MANAGED BLOCK");
    let mark = |word: &Option<String>, default: &str| {
        format!("{}\n", marker.replace("{mark}", word.as_deref().unwrap_or(default)))
    };
    let (begin, end) = (mark(&args.marker_begin, "BEGIN"), mark(&args.marker_end, "END"));
    let present = args.state == State::Present;
    let mut block = Vec::new();
    if present && !args.block.is_empty() {
        block = lines(&args.block);
        ensure_final_newline(&mut block);
        block.insert(0, begin.clone());
        block.push(end.clone());
    }
    let mut lines = lines(text);
    let last_index_of = |lines: &[String], mark: &str| lines.iter().rposition(|line| line == mark);
    let mut index = match (last_index_of(&lines, &begin), last_index_of(&lines, &end)) {
        (Some(one), Some(other)) => {
            let first = one.min(other);
            lines.drain(first..=one.max(other));
            first
        }
        _ => insertion_index(text, &lines, args)?,
    };
    // Make sure that the line before the block ends with a newline.
    if let Some(previous) = lines.get_mut(..index) {
        ensure_final_newline(previous);
    }
    let is_blank = |line: Option<&String>| line.is_none_or(|line| line == "\n");
    let before = index.checked_sub(1).and_then(|position| lines.get(position));
    if args.prepend_newline && present && !is_blank(before) {
        lines.insert(index, "\n".to_owned());
        index += 1;
    }
    let block_end = index + block.len();
    lines.splice(index..index, block);
    if args.append_newline && present && !is_blank(lines.get(block_end)) {
        lines.insert(block_end, "\n".to_owned());
    }
    Ok(lines.concat())
}

/// Returns the line index at which a new block is inserted.
fn insertion_index(text: &str, lines: &[String], args: &Args) -> Result<usize, String> {
    let (anchor, offset) = match (&args.insertafter, &args.insertbefore) {
        (Some(anchor), _) if anchor != "EOF" => (anchor, 1),
        (None, Some(anchor)) if anchor == "BOF" => return Ok(0),
        (None, Some(anchor)) => (anchor, 0),
        _ => return Ok(lines.len()),
    };
    let pattern = Pattern::new(anchor, RegexFlags::default())?;
    if anchor.starts_with("(?m)") {
        // A multiline pattern may span several lines.
        let anchor_match = pattern.search(text)?.and_then(|anchor_match| anchor_match.get(0));
        let position =
            anchor_match.map(
                |anchor_match| if offset == 1 { anchor_match.end() } else { anchor_match.start() },
            );
        let line =
            position.map(|position| text.get(..position).unwrap_or_default().matches('\n').count());
        return Ok(line.map_or(lines.len(), |line| line + offset));
    }
    let mut anchor_match = None;
    for (position, line) in lines.iter().enumerate() {
        if pattern.matches(line)? {
            anchor_match = Some(position + offset);
        }
    }
    Ok(anchor_match.unwrap_or(lines.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::modules::tests::edited;

    #[test]
    fn blocks_are_inserted_updated_and_removed() {
        let text = "a\nb\n";
        let with = |block: &str| {
            format!("# BEGIN ANSIBLE MANAGED BLOCK\n{block}# END ANSIBLE MANAGED BLOCK\n")
        };
        let edit = |args, text: &str| edited("blockinfile", args, text).unwrap();
        let first = edit(json!({"block": "x\ny"}), text);
        assert_eq!(first, format!("a\nb\n{}", with("x\ny\n")));
        let moved = edit(json!({"block": "z\n", "insertbefore": "BOF"}), &first);
        assert_eq!(moved, format!("a\nb\n{}", with("z\n")), "an existing block is not moved");
        assert_eq!(edit(json!({"state": "absent"}), &first), text);
        assert_eq!(edit(json!({"block": ""}), &first), text);
        for (args, after) in [
            (json!({"insertafter": "^a"}), "a\n#B\nx\n#E\nb\n"),
            (json!({"insertbefore": "^a"}), "#B\nx\n#E\na\nb\n"),
            (json!({"insertafter": "nowhere"}), "a\nb\n#B\nx\n#E\n"),
            (
                json!({"insertafter": "^a", "append_newline": true, "prepend_newline": true}),
                "a\n\n#B\nx\n#E\n\nb\n",
            ),
        ] {
            let mut args = args;
            for (key, value) in
                [("marker", "#{mark}"), ("marker_begin", "B"), ("marker_end", "E"), ("block", "x")]
            {
                args[key] = value.into();
            }
            assert_eq!(edit(args.clone(), text), after, "{args}");
        }
        assert_eq!(edit(json!({"block": "x"}), "end"), format!("end\n{}", with("x\n")));
    }
}
