//! Applies SELinux labels and file system attributes. All modules that create files accept these
//! arguments, and the changes are appended to their plans.

use k3sup_rs_cluster::protocol::Change;

use crate::modules::args::text;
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
    Ok(plan)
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
    if !is_requested || !spec.keys.contains(&"setype") || plan.failed.is_some() {
        return Ok(plan);
    }
    let path = text(&plan.result, &["dest", "path"]);
    let Some(path) = path.or(text(&input.args, &["path", "dest", "name"])) else { return Ok(plan) };
    let path = host_state.expand_path(input, path)?;
    // A file that is created or replaced must be labelled again.
    let is_new = plan.changes.iter().any(|change| !matches!(change, Change::SetAttributes { .. }));
    if !matches!(host_state.facts()?.selinux.as_str(), "" | "disabled") {
        let current = if is_new {
            None
        } else {
            host_state.command_stdout(&["stat", "--format=%C", "--", &path])?
        };
        let current: Vec<&str> = current.as_deref().unwrap_or_default().splitn(4, ':').collect();
        let differs = |(index, part): (usize, &Option<(&'static str, &str)>)| {
            // `_default` means the policy's label, which the file already has.
            let (option, wanted) = part.filter(|(_, wanted)| *wanted != "_default")?;
            (current.get(index) != Some(&wanted)).then(|| format!("{option}={wanted}"))
        };
        let options: Vec<String> = parts.iter().enumerate().filter_map(differs).collect();
        if !options.is_empty() {
            let options = options.iter().map(String::as_str);
            let argv: Vec<&str> =
                std::iter::once("chcon").chain(options).chain(["--", &*path]).collect();
            plan.change(run(&argv), format!("the SELinux label of {path} differs"));
        }
    }
    if let Some(wanted) = attributes {
        let current = if is_new {
            None
        } else {
            host_state.command_stdout(&["lsattr", "-d", "--", &path])?
        };
        let current = current.unwrap_or_default();
        let current = current.split_whitespace().next().unwrap_or_default();
        if !attributes_match(current, wanted) {
            let wanted = if wanted.starts_with(['+', '-', '=']) {
                wanted.to_owned()
            } else {
                format!("={wanted}")
            };
            plan.change(
                run(&["chattr", &wanted, &path]),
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
    use k3sup_rs_cluster::protocol::{Facts, Output, Read, ReadResult};
    use serde_json::json;

    use super::*;
    use crate::modules::tests::{file_facts, input};

    fn planned(args: serde_json::Value) -> Vec<String> {
        let (input, mut host_state) = (input(args), HostState::default());
        loop {
            let reads = match plan(crate::modules::find("file").unwrap(), &input, &host_state) {
                Ok(plan) => {
                    let line = |change: &Change| match change {
                        Change::Run(spec) => spec.argv.join(" "),
                        other => format!("{other:?}"),
                    };
                    return plan.changes.iter().map(line).collect();
                }
                Err(PlanError::Missing(reads)) => reads,
                Err(PlanError::Failed(why)) => panic!("{why}"),
            };
            for read in reads {
                let output = |text: &'static [u8]| {
                    ReadResult::Output(Output { stdout: text.into(), ..Output::default() })
                };
                let seen = match &read {
                    Read::Facts => {
                        let selinux = "enforcing".to_owned();
                        ReadResult::Facts(Box::new(Facts { selinux, ..Facts::default() }))
                    }
                    Read::Command(spec) if spec.argv[0] == "stat" => {
                        output(b"system_u:object_r:etc_t:s0\n")
                    }
                    Read::Command(_) => output(b"----i---------e------- /etc/x\n"),
                    _ => ReadResult::Path(Some(file_facts("aa", 0o644))),
                };
                host_state.insert(read, Ok(seen));
            }
        }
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
