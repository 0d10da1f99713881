//! Reads the names that Ansible documents.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use serde_json::{Map, Value as Json};

use crate::support::prerequisites;

/// The documented names with their aliases, by subject: a module, lookup, level or section.
pub(super) type Documented = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Prints the keywords of `loop_control`, which `ansible-doc` does not list.
const LOOP_CONTROL: &str = "\
import json
from ansible.playbook.base import FieldAttributeBase
from ansible.playbook.loop_control import LoopControl
print(json.dumps({name: {} for name in LoopControl.fattributes.keys() - FieldAttributeBase.fattributes.keys()}))";

/// Runs a program of Ansible's virtual environment and parses the JSON object that it prints.
fn json_output<'a>(program: &str, args: impl IntoIterator<Item = &'a str>) -> Map<String, Json> {
    let program = prerequisites::in_target("ansible/bin").join(program);
    prerequisites::file(&program);
    let collections = prerequisites::tool("K3SUP_ANSIBLE_COLLECTIONS", "ansible-collections");
    let output = Command::new(&program)
        .args(args)
        .env("ANSIBLE_COLLECTIONS_PATH", collections)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn strings(list: &Json) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.map(|item| item.as_str().unwrap().to_owned()).collect()
}

/// Returns the names and aliases in the part of each plugin's documentation that `pointer` selects.
fn names(plugins: &Map<String, Json>, pointer: &str) -> Documented {
    let names_of = |plugin: &Json| {
        let entries = plugin.pointer(pointer).and_then(Json::as_object).into_iter().flatten();
        // A leading underscore marks the terms of a lookup, or an internal argument.
        let public = entries.filter(|(name, _)| !name.starts_with('_'));
        public.map(|(name, entry)| (name.clone(), strings(&entry["aliases"]))).collect()
    };
    let short = |name: &str| name.trim_start_matches("ansible.builtin.").to_owned();
    plugins.iter().map(|(name, plugin)| (short(name), names_of(plugin))).collect()
}

/// Returns the arguments and the return values of those `modules` that Ansible has.
pub(super) fn modules<'a>(modules: impl Iterator<Item = &'a str>) -> (Documented, Documented) {
    let plugins = json_output("ansible-doc", ["--json", "-t", "module"].into_iter().chain(modules));
    for module in ["copy", "sysctl", "ufw"] {
        assert!(plugins.contains_key(module), "the collection of `{module}` is not installed");
    }
    (names(&plugins, "/doc/options"), names(&plugins, "/return"))
}

/// Returns the documentation of everything that `ansible-doc --list` names.
fn all_of(kind: &str, filter: &[&str]) -> Map<String, Json> {
    let args = ["--json", "-t", kind].into_iter();
    let list = json_output("ansible-doc", args.clone().chain(["--list"]).chain(filter.to_vec()));
    json_output("ansible-doc", args.chain(list.keys().map(String::as_str)))
}

/// Returns the options of the lookups of ansible-core.
pub(super) fn lookups() -> Documented {
    names(&all_of("lookup", &["ansible.builtin"]), "/doc/options")
}

/// Returns the keywords by level.
pub(super) fn keywords() -> Documented {
    let mut documented = Documented::new();
    for (name, keyword) in all_of("keyword", &[]) {
        for level in strings(&keyword["applies_to"]) {
            documented.entry(level.to_lowercase()).or_default().insert(name.clone(), Vec::new());
        }
    }
    let names = json_output("python", ["-c", LOOP_CONTROL]).into_iter();
    documented.insert("loop_control".into(), names.map(|(name, _)| (name, Vec::new())).collect());
    documented
}

/// Returns the keys of `ansible.cfg` by section.
pub(super) fn configuration() -> Documented {
    let mut documented = Documented::new();
    for setting in json_output("ansible-config", ["list", "--format", "json"]).values() {
        for entry in setting["ini"].as_array().into_iter().flatten() {
            let text = |field: &str| entry[field].as_str().unwrap().to_owned();
            documented.entry(text("section")).or_default().insert(text("key"), Vec::new());
        }
    }
    // This is a key of the shell plugin, which that list leaves out.
    documented
        .entry("defaults".to_owned())
        .or_default()
        .insert("remote_tmp".to_owned(), Vec::new());
    documented
}
