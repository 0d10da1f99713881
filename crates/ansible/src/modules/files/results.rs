//! The result fields that Ansible's file modules share.

use k3sup_rs_protocol::{Change, ChangeResult, PathFacts, PathKind};
use serde_json::{Map, Value as Json, json};

use crate::modules::diff::Diff;
use crate::modules::types::{HostState, ModuleInput, ModulePlan};

impl ModulePlan {
    /// Makes the result describe `path` as it is after the plan: `uid`, `gid`, `owner`, `group`,
    /// `mode`, `size` and `state`. Call it last, and conclude with [`conclude_path`].
    pub(crate) fn report_path(&mut self, input: &ModuleInput, host_state: &HostState, path: &str) {
        if self.changes.is_empty() {
            self.result.extend(host_state.peek_path(path).map_or_default(path_fields));
        } else if input.is_registered && !input.check {
            self.changes.push(Change::Inspect { path: path.to_owned() });
        }
    }
}

/// Completes a result that [`ModulePlan::report_path`] has prepared.
pub(crate) fn conclude_path(
    _: &ModuleInput,
    result: &mut Map<String, Json>,
    change_results: &[ChangeResult],
) {
    for change_result in change_results {
        if let ChangeResult::Path(Some(facts)) = change_result {
            result.extend(path_fields(facts));
        }
    }
}

/// Returns the result fields that describe an existing path.
pub(crate) fn path_fields(facts: &PathFacts) -> Map<String, Json> {
    let fields = [
        ("uid", json!(facts.inode.uid)),
        ("gid", json!(facts.inode.gid)),
        ("owner", json!(facts.owner)),
        ("group", json!(facts.group)),
        ("mode", json!(format!("0{:03o}", facts.mode))),
        ("size", json!(facts.size)),
        ("state", json!(state_name(Some(facts)))),
    ];
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Returns the `state` of the `file` module that describes a path.
pub(crate) fn state_name(facts: Option<&PathFacts>) -> &'static str {
    match facts {
        None => "absent",
        Some(facts) if facts.kind == PathKind::Link => "link",
        Some(facts) if facts.kind == PathKind::Directory => "directory",
        Some(facts) if facts.inode.links > 1 => "hard",
        Some(_) => "file",
    }
}

/// Returns `diff` in the form of a result's `diff` field. Secrets stay masked.
pub(crate) fn diff_field(diff: &Diff) -> Json {
    json!({
        "before": diff.before.display_text(),
        "after": diff.after.display_text(),
        "before_header": diff.path,
        "after_header": diff.path,
    })
}

/// Returns the old and the new values of the attributes that `plan` changes at `path`.
pub(crate) fn attribute_changes(
    plan: &ModulePlan,
    path: &str,
    existing: Option<&PathFacts>,
) -> [Map<String, Json>; 2] {
    let (mut before, mut after) = (Map::new(), Map::new());
    for change in &plan.changes {
        let (Change::SetAttributes { path: changed, mode, owner, group }, Some(facts)) =
            (change, existing)
        else {
            continue;
        };
        let octal = |mode: u32| format!("{mode:04o}");
        for (key, old, new) in [
            ("mode", octal(facts.mode), mode.map(octal)),
            ("owner", facts.owner.clone(), owner.clone()),
            ("group", facts.group.clone(), group.clone()),
        ] {
            if let Some(new) = new.filter(|_| changed == path) {
                before.insert(key.to_owned(), old.into());
                after.insert(key.to_owned(), new.into());
            }
        }
    }
    [before, after]
}
