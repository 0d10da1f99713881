//! Finds the arguments that the tasks of a case pass to their modules.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::lists::FREE_FORM_NAMES;

/// Pairs of a module and an argument.
pub(super) type PassedArguments = BTreeSet<(String, String)>;

/// The keywords whose values are tasks.
const TASK_LISTS: [&str; 7] =
    ["pre_tasks", "tasks", "post_tasks", "handlers", "block", "rescue", "always"];

/// Returns the arguments in a playbook or a file of tasks. Any other text has none.
pub(super) fn in_file(text: &str) -> PassedArguments {
    let mut passed = PassedArguments::new();
    if let Ok(document) = k3sup_rs_core::yaml::parse("case", text) {
        add_tasks(&document.root().to_json(), &mut passed);
    }
    passed
}

fn add_tasks(tasks: &Json, passed: &mut PassedArguments) {
    for task in tasks.as_array().into_iter().flatten() {
        for (key, value) in task.as_object().into_iter().flatten() {
            if TASK_LISTS.contains(&key.as_str()) {
                add_tasks(value, passed);
            } else if let Some(module) = k3sup_rs_ansible::modules::find(key) {
                let mut names = [names(value), names(&task["args"])].concat();
                // Every argument of `set_fact` is of free form.
                if module.any_key && !names.is_empty() {
                    names.extend(FREE_FORM_NAMES);
                }
                passed.extend(
                    names.into_iter().map(|name| (module.name.to_owned(), name.to_owned())),
                );
            }
        }
    }
}

/// Returns the names in a mapping of arguments, or in a text such as `make chdir=/srv`.
fn names(arguments: &Json) -> Vec<&str> {
    let mut names: Vec<&str> =
        arguments.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
    for word in arguments.as_str().unwrap_or_default().split_whitespace() {
        match word.split_once('=') {
            Some((name, _)) => names.push(name),
            None => names.extend(FREE_FORM_NAMES),
        }
    }
    names
}

#[test]
fn only_the_arguments_of_a_module_count_for_it() {
    let passed = in_file(
        "- tasks:
          - {name: state, ansible.builtin.file: {path: owner}, vars: {copy: {src: a}}}
          - block: [{copy: dest=a, args: {mode: b}}] # group",
    );
    let passed: Vec<_> = passed.iter().map(|(module, name)| format!("{module} {name}")).collect();
    assert_eq!(passed, ["copy dest", "copy mode", "file path"]);
}
