//! Lints the shell scripts that hosts run: templates, tasks without Jinja, and constants.

use std::path::Path;
use std::process::Command;

use regex::Regex;
use serde_json::Value as Json;

use super::awkward_text::{kubernetes_node, vrrp_instance};
use super::{INVENTORY, render};
use crate::distribution::embedded_files;

fn task_scripts(value: &Json) -> Vec<&str> {
    let text = |path: &str| value.pointer(path).and_then(Json::as_str);
    let own = match (text("/argv/0"), text("/argv/1")) {
        (Some("sh" | "/bin/sh"), Some("-s")) => text("/stdin"),
        (Some("sh" | "/bin/sh"), _) => text("/argv/2"),
        _ => text("/shell/cmd").or(text("/shell")),
    };
    let own = own.filter(|script| !script.contains("{{") && !script.contains("{%"));
    let values = value.as_object().into_iter().flat_map(|map| map.values());
    values.chain(value.as_array().into_iter().flatten()).flat_map(task_scripts).chain(own).collect()
}

/// Returns the constants of each file as one script, because some are the parts of one.
fn constant_scripts(path: &Path, pattern: &Regex) -> Vec<(String, String)> {
    if let Ok(entries) = path.read_dir() {
        return entries
            .flat_map(|entry| constant_scripts(&entry.unwrap().path(), pattern))
            .collect();
    }
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let parts: Vec<&str> = pattern.captures_iter(&text).map(|it| it.extract::<1>().1[0]).collect();
    Vec::from_iter((!parts.is_empty()).then(|| (path.display().to_string(), parts.join("\n"))))
}

#[test]
#[ignore = "needs ShellCheck: run `cargo xtask test`"]
fn the_scripts_for_hosts_pass_shellcheck() {
    let constant =
        r##"(?s)const (?:[A-Z_]*SCRIPT[A-Z_]*|PRELUDE): &str =\s*r(?:#"(.*?)"#|"(.*?)");"##;
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut scripts = constant_scripts(crates, &Regex::new(constant).unwrap());
    let vars = [
        ("kubernetes_node", kubernetes_node()),
        ("k3sup_vip", vrrp_instance()),
        ("k3sup_mounts", serde_json::json!({ "stdout_lines": ["/mnt/a", "/mnt/b"] })),
        ("admin_kubeconfig", "/admin".into()),
        ("kubectl_binary", "".into()),
        ("ansible_facts", serde_json::json!({ "lab_root": null, "service_mgr": "systemd" })),
    ];
    for (path, text) in embedded_files() {
        let found = match path.strip_prefix("templates/") {
            Some(name) if name.ends_with(".sh.j2") || name.ends_with(".openrc.j2") => {
                vec![render(INVENTORY, "server1", name, &vars)]
            }
            Some(_) => continue,
            None => task_scripts(&serde_yaml::from_str(text).unwrap())
                .into_iter()
                .map(str::to_owned)
                .collect(),
        };
        scripts.extend(found.into_iter().map(|script| ((*path).to_owned(), script)));
    }
    assert!(scripts.len() > 30, "only {} scripts were found", scripts.len());
    let (file, mut findings) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
    for (origin, script) in scripts {
        std::fs::write(&file, script).unwrap();
        // Variables that look unused are read by OpenRC, or by a script that includes this one.
        // `a= b=` clears both variables on purpose.
        let options = ["--shell=dash", "--severity=warning", "--exclude=SC2034,SC1007"];
        let output = Command::new("shellcheck").args(options).arg(file.path()).output().unwrap();
        if !output.status.success() {
            findings.push(format!("{origin}: {}", String::from_utf8_lossy(&output.stdout)));
        }
    }
    assert!(findings.is_empty(), "{}", findings.concat());
}
