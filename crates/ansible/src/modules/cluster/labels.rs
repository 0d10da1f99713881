//! Applies SELinux labels and file system attributes. All modules that create files accept these
//! arguments, and the changes are appended to their plans.

use k3sup_rs_protocol::{Change, FileContent};

use crate::modules::args::{flag, text};
use crate::modules::host_commands::run;
use crate::modules::types::{HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError};

/// The module arguments and their chcon(1) options, in the order of a label's parts.
const LABEL_PARTS: [(&str, &str); 4] =
    [("seuser", "--user"), ("serole", "--role"), ("setype", "--type"), ("selevel", "--range")];

/// Returns the plan of `spec` for `input`, extended with the requested labels. Its commands run in
/// the task's working directory and environment.
pub fn plan(
    spec: &ModuleSpec,
    input: &ModuleInput,
    host_state: &HostState,
) -> Result<ModulePlan, PlanError> {
    let mut plan = plan_with_labels(spec, input, host_state)?;
    host_state.set_working_directory(input, &mut plan)?;
    plan.add_environment(input);
    if flag(&input.args, "unsafe_writes") == Some(true) {
        plan.changes = plan.changes.into_iter().map(allow_overwriting).collect();
    }
    Ok(plan)
}

/// Lets `change` overwrite a file in place. A large file is uploaded next to its destination, so it
/// is always renamed.
fn allow_overwriting(change: Change) -> Change {
    match &change {
        Change::PutFile { content, .. } if !matches!(content, FileContent::Local { .. }) => {
            Change::PutFileOrOverwrite(Box::new(change))
        }
        _ => change,
    }
}

fn plan_with_labels(
    spec: &ModuleSpec,
    input: &ModuleInput,
    host_state: &HostState,
) -> Result<ModulePlan, PlanError> {
    let mut plan = (spec.plan)(input, host_state)?;
    let attributes = text(&input.args, &["attributes", "attr"]);
    let parts = LABEL_PARTS.map(|(key, option)| Some((option, text(&input.args, &[key])?)));
    let is_requested = attributes.is_some() || parts.iter().any(Option::is_some);
    if !is_requested
        || !spec.keys.contains(&"setype")
        || plan.failed.is_some()
        || plan.skipped.is_some()
        || text(&plan.result, &["state"]) == Some("absent")
    {
        return Ok(plan);
    }
    let path = text(&plan.result, &["dest", "path"]);
    let Some(path) = path.or(text(&input.args, &["path", "dest", "name"])) else { return Ok(plan) };
    let path = host_state.expand_path(input, path)?;
    let has_selinux = !matches!(host_state.facts()?.selinux.as_str(), "" | "disabled");
    let has_label = has_selinux && parts.iter().any(Option::is_some);
    if (spec.name == "unarchive" || (spec.name == "copy" && path.ends_with('/')))
        && (has_label || attributes.is_some())
    {
        return Err(PlanError::failed(
            "`attributes` and SELinux labels cannot be set on a copied directory or an archive; \
             use the `file` module with `recurse`",
        ));
    }
    let recurse = (flag(&input.args, "recurse") == Some(true)).then_some("-R");
    // A file that is created or replaced must be labelled again.
    let is_new = plan
        .changes
        .iter()
        .any(|change| !matches!(change, Change::SetAttributes { .. } | Change::Inspect { .. }));
    // Returns the output of `query`, which has one line for each path.
    let current = |query: &[&str]| -> Result<String, PlanError> {
        let argv = match recurse {
            _ if is_new => return Ok(String::new()),
            Some(_) => [&["find", &path, "!", "-type", "l", "-exec"], query, &["{}", "+"]].concat(),
            None => [query, &["--", &path]].concat(),
        };
        Ok(host_state.command_stdout(&argv)?.unwrap_or_default())
    };
    if has_label {
        let labels = current(&["stat", "--format=%C"])?;
        let differs = |(index, part): (usize, &Option<(&'static str, &str)>)| {
            // `_default` means the policy's label, which the file already has.
            let (option, wanted) = part.filter(|(_, wanted)| *wanted != "_default")?;
            let differs = |label: &str| label.splitn(4, ':').nth(index) != Some(wanted);
            labels.split('\n').any(differs).then(|| format!("{option}={wanted}"))
        };
        let options: Vec<String> = parts.iter().enumerate().filter_map(differs).collect();
        if !options.is_empty() {
            let options = options.iter().map(String::as_str);
            let argv: Vec<&str> = std::iter::once("chcon")
                .chain(recurse)
                .chain(options)
                .chain(["--", &*path])
                .collect();
            plan.change(run(&argv), format!("the SELinux label of {path} differs"));
        }
    }
    if let Some(wanted) = attributes {
        let matches =
            |line: &str| attributes_match(line.split(' ').next().unwrap_or_default(), wanted);
        if !current(&["lsattr", "-d"])?.split('\n').all(matches) {
            let wanted = if wanted.starts_with(['+', '-', '=']) {
                wanted.to_owned()
            } else {
                format!("={wanted}")
            };
            plan.change(
                run(&[&["chattr"], recurse.as_slice(), &[wanted.as_str(), path.as_str()]].concat()),
                format!("the attributes of {path} differ"),
            );
        }
    }
    Ok(plan)
}

/// Returns whether the attributes `current`, as shown by lsattr(1), already match what chattr(1)
/// would set for `wanted`.
fn attributes_match(current: &str, wanted: &str) -> bool {
    let (operator, letters) = match wanted.split_at_checked(1) {
        Some((operator @ ("+" | "-" | "="), letters)) => (operator, letters),
        _ => ("=", wanted),
    };
    match operator {
        "+" => letters.chars().all(|letter| current.contains(letter)),
        "-" => !letters.chars().any(|letter| current.contains(letter)),
        _ => {
            let all = |text: &str| {
                let mut all: Vec<char> = text.chars().filter(|letter| *letter != '-').collect();
                all.sort_unstable();
                all
            };
            all(current) == all(letters)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use k3sup_rs_protocol::{Facts, Output, PathFacts, PathKind, Read, ReadResult};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{complete_plan_with, file_facts, input};
    use crate::modules::types::path_read;

    fn planned(args: serde_json::Value) -> Vec<String> {
        let plan = complete_plan_with("file", &input(args), |read| {
            let output = |text: &'static [u8]| {
                ReadResult::Output(Output { stdout: text.into(), ..Output::default() })
            };
            match read {
                Read::Facts => {
                    let selinux = "enforcing".to_owned();
                    ReadResult::Facts(Box::new(Facts { selinux, ..Facts::default() }))
                }
                Read::Tree { .. } => ReadResult::Tree(None),
                Read::Command(spec) if spec.argv.contains(&"stat".to_owned()) => {
                    output(b"system_u:object_r:etc_t:s0\n")
                }
                Read::Command(_) => output(b"----i---------e------- /etc/x\n"),
                _ => {
                    let kind = PathKind::Directory;
                    ReadResult::Path(Some(PathFacts { kind, ..file_facts("aa", 0o644) }))
                }
            }
        });
        let line = |change: &Change| match change {
            Change::Run(spec) => spec.argv.join(" "),
            other => format!("{other:?}"),
        };
        plan.unwrap().changes.iter().map(line).collect()
    }

    #[test]
    fn only_differing_labels_are_set() {
        let none: [&str; 0] = [];
        assert_eq!(planned(json!({ "path": "/etc/x", "setype": "etc_t", "attr": "+i" })), none);
        assert_eq!(
            planned(json!({ "path": "/etc/x", "setype": "web_t", "selevel": "s0", "attr": "-i" })),
            ["chcon --type=web_t -- /etc/x", "chattr -i /etc/x"]
        );
    }

    #[test]
    fn labels_and_attributes_apply_recursively() {
        let label = json!({ "path": "/etc/x", "state": "directory", "recurse": true,
            "seuser": "user_u", "serole": "user_r", "setype": "web_t", "selevel": "s1",
            "attributes": "+a" });
        assert_eq!(
            planned(label),
            [
                "chcon -R --user=user_u --role=user_r --type=web_t --range=s1 -- /etc/x",
                "chattr -R +a /etc/x"
            ]
        );
    }

    #[test]
    fn labels_are_refused_for_an_archive() {
        let mut host_state = HostState::default();
        let facts = Facts { selinux: "enforcing".to_owned(), ..Facts::default() };
        host_state.insert(Read::Facts, Ok(ReadResult::Facts(Box::new(facts))));
        let directory = PathFacts { kind: PathKind::Directory, ..PathFacts::default() };
        host_state.insert(path_read("/opt", false), Ok(ReadResult::Path(Some(directory))));
        for key in ["seuser", "serole", "setype", "selevel", "attributes"] {
            let input = input(json!({ "src": "/a.tar", "dest": "/opt", "copy": false, key: "x" }));
            crate::modules::argument_audit::record("unarchive", &input.args);
            let result = plan(crate::modules::find("unarchive").unwrap(), &input, &host_state);
            assert_matches!(result, Err(PlanError::Failed(why)) if why.contains("`recurse`"));
        }
    }

    #[test]
    fn attributes_are_compared_as_chattr_reads_them() {
        assert!(
            attributes_match("--i--e", "+i")
                && attributes_match("--i--e", "ei")
                && attributes_match("--i--e", "-a")
        );
        assert!(
            !attributes_match("--i--e", "=i")
                && !attributes_match("-----e", "+i")
                && !attributes_match("--i--e", "-i")
        );
    }
}
