//! Builds a kustomization with the control node's kustomize or kubectl.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use k3sup_rs_ansible::__private::sops;

pub(super) const FILE_NAMES: [&str; 3] =
    ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// `$ANSIBLE_VAULT;` in base64, as a generated Secret would have it.
const ENCODED_VAULT_HEADER: &str = "JEFOU0lCTEVfVkFVTFQ7";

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
            let advice = if messages.contains("--enable-helm") {
                "; `helmCharts` is not supported: move these entries to the variable `charts`"
            } else {
                ""
            };
            return Err(format!("`{program} {subcommand}` failed: {messages}{advice}"));
        }
        let objects = String::from_utf8_lossy(&output.stdout).into_owned();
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
