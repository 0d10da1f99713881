//! Builds a kustomization with the control node's kustomize or kubectl.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use k3sup_rs_core::yaml;
use k3sup_rs_kube::json::items;
use k3sup_rs_template::sops;

pub(super) const FILE_NAMES: [&str; 3] =
    ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// `$ANSIBLE_VAULT;` in base64, as a generated Secret would have it.
const ENCODED_VAULT_HEADER: &str = "JEFOU0lCTEVfVkFVTFQ7";

/// The number of nested bases that are searched for charts. They may form a cycle.
const DEPTH_MAX: usize = 4;

/// Returns the objects of the kustomization in `dir` as YAML, and the program's warnings.
pub(super) fn build(dir: &Path) -> Result<(String, String), String> {
    for (program, subcommand) in [("kustomize", "build"), ("kubectl", "kustomize")] {
        // A bare relative path could be taken for an option or a repository.
        let result = Command::new(program).arg(subcommand).arg(Path::new(".").join(dir)).output();
        let output = match result {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            result => result.map_err(|error| format!("cannot run {program}: {error}"))?,
        };
        let messages = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if !output.status.success() {
            let advice = if has_charts(dir, DEPTH_MAX) {
                "; `helmCharts` is not supported: move these entries to the variable `charts`"
            } else {
                ""
            };
            return Err(format!("`{program} {subcommand}` failed: {messages}{advice}"));
        }
        let objects = String::from_utf8_lossy_owned(output.stdout);
        if objects.contains(ENCODED_VAULT_HEADER) {
            let reason =
                "kustomize cannot decrypt a vault: list the Secret as a manifest of its own";
            return Err(reason.to_owned());
        }
        if objects.split("\n---\n").any(sops::is_encrypted) {
            let reason = "kustomize cannot decrypt what SOPS has encrypted: list the Secret as a manifest of its own";
            return Err(reason.to_owned());
        }
        return Ok((objects, messages));
    }
    Err("a kustomization needs kustomize or kubectl on the control node: install one".to_owned())
}

/// Returns whether the kustomization in `dir`, or a local one that it includes, has a Helm chart.
fn has_charts(dir: &Path, depth: usize) -> bool {
    let text = FILE_NAMES.iter().find_map(|name| std::fs::read_to_string(dir.join(name)).ok());
    let Some(document) = text.and_then(|text| yaml::parse("", &text).ok()) else { return false };
    let file = document.root().to_json();
    let parts = ["/resources", "/bases", "/components"].into_iter().flat_map(|it| items(&file, it));
    let mut parts = parts.filter_map(|it| Some(dir.join(it.as_str()?)));
    file.get("helmCharts").is_some() || (depth > 0 && parts.any(|it| has_charts(&it, depth - 1)))
}
