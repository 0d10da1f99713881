//! Checks that no name which Ansible documents is accepted and then ignored.
//!
//! `tests/audit/KIND/*.txt` lists every module argument, return value, lookup option, keyword and
//! `ansible.cfg` key as `SUBJECTS NAME STATUS [TEST]`. These tests compare the lists with Ansible's
//! documentation and with the product. `--nocapture` prints the counts per status.

mod case_arguments;
mod documentation;
mod lists;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::playbook::{self, PlaybookSource, SourceFile};
use k3sup_rs_ops::ansible_cfg;

use self::lists::{Audit, FREE_FORM_NAMES};

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn module_arguments_and_return_values() {
    let (arguments, returns) = documentation::modules(modules::names());
    let mut audit = Audit::new("arguments", &arguments);
    for module in arguments.keys() {
        let spec = modules::find(module).unwrap();
        // `_raw_params` is Ansible's internal name for the free-form argument.
        let keys = spec.keys.iter().copied().filter(|key| *key != "_raw_params");
        audit.compare(module, keys, |name| {
            let is_free_form = FREE_FORM_NAMES.contains(&name) && spec.free_form.is_some();
            is_free_form || spec.any_key || spec.keys.contains(&name)
        });
    }
    lists::assert_complete(&[audit, Audit::new("returns", &returns)]);
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn lookup_options() {
    let documented = documentation::lookups();
    let mut audit = Audit::new("lookups", &documented);
    for lookup in documented.keys() {
        let options = k3sup_rs_template::lookup_options(lookup).unwrap_or_default();
        audit.compare(lookup, options.iter().copied(), |name| options.contains(&name));
    }
    lists::assert_complete(&[audit]);
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn keywords() {
    let documented = documentation::keywords();
    let mut audit = Audit::new("keywords", &documented);
    let all = documented.values().flat_map(|names| names.keys().map(String::as_str));
    for level in documented.keys() {
        let is_comparable = |name: &&str| match level.as_str() {
            // Any other key of a role is one of its parameters.
            "role" => false,
            // These keys turn a task into a block, or name its module.
            "task" | "handler" => {
                !["block", "rescue", "always"].contains(name) && modules::find(name).is_none()
            }
            _ => true,
        };
        audit
            .compare(level, all.clone().filter(is_comparable), |name| accepts_keyword(level, name));
    }
    lists::assert_complete(&[audit]);
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn configuration_keys() {
    let documented = documentation::configuration();
    let mut audit = Audit::new("config", &documented);
    let honoured: Vec<(&str, &str)> = ansible_cfg::honoured_keys().collect();
    let sections = documented.keys().map(String::as_str).chain(honoured.iter().map(|key| key.0));
    for section in sections {
        let warned = audit.warned(section);
        // A key is either honoured or reported.
        let accepts =
            |key: &str| honoured.contains(&(section, key)) != warned.iter().any(|name| name == key);
        audit.compare(section, honoured.iter().map(|key| key.1), accepts);
    }
    lists::assert_complete(&[audit]);
}

/// A project in which every role exists and is empty.
struct EmptyRoles;

impl PlaybookSource for EmptyRoles {
    fn file(&self, path: &str) -> Result<SourceFile, String> {
        Err(format!("{path} does not exist"))
    }

    fn list(&self, _: &str) -> Option<Vec<String>> {
        Some(Vec::new())
    }
}

/// Returns whether the parser knows the keyword `name` at `level`, whatever its value.
fn accepts_keyword(level: &str, name: &str) -> bool {
    let with = |other: &str, value: &str| {
        if name == other { format!("{name}: x") } else { format!("{other}: {value}, {name}: x") }
    };
    let play = match level {
        "play" => with("hosts", "all"),
        "role" => format!("hosts: all, roles: [{{{}}}]", with("role", "web")),
        "block" => format!("hosts: all, tasks: [{{{}}}]", with("block", "[]")),
        "task" => format!("hosts: all, tasks: [{{{}}}]", with("action", "ping")),
        "handler" => format!("hosts: all, handlers: [{{{}}}]", with("action", "ping")),
        _ => format!("hosts: all, tasks: [{{ping: , loop: [], loop_control: {{{name}: x}}}}]"),
    };
    let file = SourceFile { text: format!("- {{{play}}}"), ..SourceFile::default() };
    let diagnostics = playbook::parse(&file, &EmptyRoles).err().unwrap_or_default();
    !diagnostics.iter().any(|diagnostic| {
        let message = &diagnostic.message;
        (message.starts_with("unknown ") && message.ends_with(&format!("`{name}`")))
            || message.starts_with(&format!("`{name}` is not supported"))
    })
}
