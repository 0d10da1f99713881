//! Keeps the catalog and the built-in playbooks and templates in step.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k3sup_rs_core::yaml;
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_template::{Engine, Var, Vars};
use regex::Regex;
use serde_json::Value as Json;

use super::catalog;
use super::references::{direct_references, is_known_later};

/// The variables and functions that the program provides to its playbooks and templates.
const INTERNAL: &str = "k3sup_api_host k3sup_api_servers k3sup_files k3sup_host_paths k3sup_public_files kubernetes_node kubernetes_source \
    k3sup_agent_batch k3sup_vip k3sup_vip_installed k3sup_vip_previous k3sup_setting k3sup_timeout k3sup_rollout k3sup_stale_token_files k3sup_joining_hosts \
    k3sup_creates_cluster k3sup_delete_snapshots k3sup_dependent_servers k3sup_kept_paths k3sup_late_volume_hosts k3sup_restic k3sup_volume_config k3sup_volume_mount k3sup_volume_restore \
    k3sup_helm k3sup_is_user_data k3sup_new_release k3sup_outdated_agents k3sup_power_off k3sup_previous_files k3sup_repair k3sup_repairs \
    k3sup_kernel_settings k3sup_plans_kernel k3sup_ready_servers first groups inventory_hostname item k3s_after_restore \
    k3s_ca_path k3s_command k3s_config k3s_datastore k3s_environment k3s_external \
    k3s_has_agent_token k3s_derives_agent_token k3s_s3_folder k3s_adopted k3s_new_settings k3s_server_url k3s_settings \
    k3s_source k3sup_network node_directories node_files withheld_files \
    k3s_unknown_settings leaving_host leaving_node k3sup_firewall_rules reboot_all reboot_never run \
    maintenance_awaited maintenance_drains maintenance_failed \
    server_settings upgrade_to verify_seconds verify_stopped with_token";

/// The keywords whose values are expressions without braces.
const CONDITIONS: [&str; 5] = ["when", "until", "that", "failed_when", "changed_when"];

#[derive(Default)]
struct Names {
    read: BTreeSet<String>,
    defined: BTreeSet<String>,
}

impl Names {
    fn add_template(&mut self, text: &str) {
        minijinja::Environment::new().template_from_str(text).expect(text);
        self.read.extend(direct_references(&text.into()));
    }

    fn add_playbook(&mut self, key: &str, value: &Json) {
        match value {
            Json::String(name) if matches!(key, "register" | "loop_var" | "index_var") => {
                self.defined.insert(name.clone());
            }
            Json::String(text) if CONDITIONS.contains(&key) => {
                self.add_template(&format!("{{{{ {text} }}}}"));
            }
            Json::String(text) => self.add_template(text),
            Json::Array(items) => items.iter().for_each(|item| self.add_playbook(key, item)),
            Json::Object(map) => {
                if matches!(key, "vars" | "set_fact") {
                    self.defined.extend(map.keys().cloned());
                }
                map.iter().for_each(|(key, value)| self.add_playbook(key, value));
            }
            _ => {}
        }
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn texts(folder: &str, extension: &str) -> Vec<String> {
    let paths = files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder));
    let paths = paths.iter().filter(|path| path.extension().is_some_and(|it| it == extension));
    paths.map(|path| std::fs::read_to_string(path).unwrap()).collect()
}

/// Returns the first group of each match of `pattern` in the playbooks and templates.
fn matches(pattern: &str) -> Vec<String> {
    let text = [texts("playbooks", "yml"), texts("templates", "j2")].concat().concat();
    let pattern = Regex::new(pattern).unwrap();
    let found: Vec<_> = pattern.captures_iter(&text).map(|it| it[1].to_owned()).collect();
    assert!(!found.is_empty(), "{pattern}");
    found
}

#[test]
fn no_default_of_a_cluster_variable_is_written_twice() {
    let mut seen = BTreeSet::new();
    // An empty value, `omit` or another variable is not a default of its own.
    for path in matches(r"([a-z][\w.]*) *\| *d(?:efault)?\((?:\d|true|false|'[^']|\[[^\]])") {
        assert!(!path.ends_with("_timeout"), "use k3sup_timeout or k3sup_setting for {path}");
        let default = catalog::default_value(&path, Distribution::K3s);
        assert!(default.is_none(), "use k3sup_setting('{path}')");
        if catalog::find(path.split('.').next().unwrap()).is_some() {
            assert!(seen.insert(path.clone()), "move the default of {path} to the catalog");
        }
    }
}

#[test]
fn a_variable_that_is_set_wins_over_its_default() {
    let mut vars = Vars::for_host("a").with_defaults(catalog::default_value);
    vars.set("distribution", Var::Plain(serde_json::json!("k3s")));
    vars.set("pod_check", Var::Template(serde_json::json!("{{ 1 > 2 }}")));
    vars.set("hooks", Var::Plain(serde_json::json!({ "timeout": 5 })));
    vars.set("k3s_start_timeout", Var::Plain(serde_json::json!("7")));
    for condition in [
        "k3sup_setting('pod_check') == false and k3sup_setting('pod_check', {}) == true",
        "k3sup_setting('hooks.timeout') == 5 and k3sup_setting('hooks.run_on') == 'node'",
        "k3sup_setting('snapshot.monitor.schedule') == '17 * * * *'",
        "k3sup_setting('loadbalancer_ports') == [6443]",
        "k3sup_setting('loadbalancer_ports', {}) == [6443, 2379]",
        "k3sup_timeout('start') == 7 and k3sup_agent_batch() == '25%'",
    ] {
        assert_eq!(Engine::new().condition(condition, &vars), Ok(true), "{condition}");
    }
    for typo in ["k3sup_setting('drains') == 1", "k3sup_timeout('begin') == 1"] {
        assert!(Engine::new().condition(typo, &vars).is_err(), "{typo}");
    }
}

#[test]
fn every_setting_and_timeout_that_built_in_files_read_has_a_default() {
    let calls = BTreeSet::from_iter(matches(r"(k3sup_(?:setting|timeout)\('[^']*')"));
    for distribution in ["builtin", "k3s"] {
        let mut vars = Vars::new().with_defaults(catalog::default_value);
        vars.set("distribution", Var::Plain(distribution.into()));
        for call in &calls {
            assert_eq!(Engine::new().condition(&format!("{call}) is not none"), &vars), Ok(true));
        }
    }
}

#[test]
fn every_variable_that_built_in_files_read_is_described_or_internal() {
    let mut names = Names::default();
    for text in texts("templates", "j2") {
        names.add_template(&text);
    }
    for text in texts("playbooks", "yml") {
        names.add_playbook("", &yaml::parse("playbook", &text).unwrap().root().to_json());
    }
    assert!(names.read.contains("api_endpoint") && names.read.contains("drain_timeout"));
    let is_known = |name: &str| {
        catalog::find(name).is_some()
            || is_known_later(name)
            || INTERNAL.split(' ').any(|internal| internal == name)
    };
    let unknown: Vec<_> =
        names.read.difference(&names.defined).filter(|name| !is_known(name)).collect();
    assert!(unknown.is_empty(), "add to the catalog or to INTERNAL: {unknown:?}");
}

/// The code that `up` runs on the control node, below `crates`.
const CODE_OF_UP: [&str; 7] = [
    "inventory/src/variables/host.rs",
    "template/src/filters/defaults.rs",
    "builtin/src",
    "distribution/src",
    "k3s/src",
    "runner/src",
    "safeguards/src",
];

/// The variables whose names that code composes.
const COMPOSED_NAMES: [&str; 2] = ["volume_restic_url", "volume_restic_version"];

/// Returns a file without its unit tests and the lines that start with one of `comments`.
fn code_in(path: &Path, comments: &[&str]) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    let is_code = |line: &&str| !comments.iter().any(|it| line.trim_start().starts_with(it));
    lines.filter(is_code).flat_map(|line| [line, "\n"]).collect()
}

/// Returns the Rust code of `up`, and the playbooks and templates that it and `site.yml` lead to.
fn sources_of_up() -> (String, String) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let is_product = |path: &PathBuf| {
        let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
        path.extension().is_some_and(|it| it == "rs")
            && !["tests", "fake", "preview"].iter().any(|it| name.contains(it))
    };
    let paths = CODE_OF_UP.iter().flat_map(|it| files(&root.join("crates").join(it)));
    let code: String = paths.filter(is_product).map(|path| code_in(&path, &["//"])).collect();
    let file_name = Regex::new(r"[a-z0-9/.-]+\.(?:yml|j2)\b").unwrap();
    let names_in = |text: &str| -> Vec<String> {
        file_name.find_iter(text).map(|it| it.as_str().to_owned()).collect()
    };
    let mut waiting = names_in(&format!("site.yml k3s/site.yml {code}"));
    let (mut seen, mut playbooks) = (BTreeSet::new(), String::new());
    while let Some(name) = waiting.pop() {
        if seen.insert(name.clone()) {
            let folder = if name.contains(".yml") { "playbooks" } else { "templates" };
            let text = code_in(&root.join(format!("{folder}/{name}")), &["#", "{#", "- name:"]);
            waiting.extend(names_in(&text));
            playbooks += &text;
        }
    }
    (code, playbooks)
}

/// The runner's tests show that `up` reports the variables of other commands.
#[test]
fn every_variable_is_read_by_up_or_names_the_command_that_uses_it() {
    let (code, playbooks) = sources_of_up();
    let words: BTreeSet<&str> =
        playbooks.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    for variable in catalog::all() {
        let name = variable.name;
        let is_read = words.contains(name)
            || COMPOSED_NAMES.contains(&name)
            || Regex::new(&format!(r#"["']{name}["'. ]|\.{name}\(\)|NodeSettings::{name}\b"#))
                .unwrap()
                .is_match(&code);
        assert!(is_read || variable.command.is_some(), "`up` ignores `{name}`: add `only_for`");
        assert!(!is_read || variable.command != Some("render"), "`up` does apply `{name}`");
    }
}

#[test]
fn no_variable_is_described_twice() {
    let names: BTreeSet<&str> = catalog::all().map(|variable| variable.name).collect();
    assert_eq!(names.len(), catalog::all().count());
}
