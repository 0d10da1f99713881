//! Upstream Kubernetes for the built-in node, and labs that run its control plane.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::{Lab, prerequisites, shown};

/// The release that the tests run.
pub const VERSION: &str = "v1.34.3";

/// The release that they upgrade from.
pub const OLDER_VERSION: &str = "v1.33.4";

/// The release from which one upgrade crosses two minor versions.
pub const OLDEST_VERSION: &str = "v1.32.3";

/// Returns the directory with the programs of a release, or of `coredns`.
#[track_caller]
pub fn programs(release: &str) -> PathBuf {
    let releases = prerequisites::tool("K3SUP_TEST_KUBERNETES", "kubernetes");
    releases.join(release.trim_start_matches('v')).join("bin")
}

/// Returns the inventory's lines that select `version`.
pub fn variables(version: &str) -> String {
    let dir = programs(version);
    format!("    kubernetes_version: {version}\n    kubernetes_bin_dir: {}\n", dir.display())
}

/// Runs kubectl with the kubeconfig that `up` has stored.
pub fn try_kubectl(lab: &Lab, line: &str) -> Output {
    try_kubectl_with(lab, &lab.bundle().join("kubeconfig"), line)
}

/// Runs kubectl with another kubeconfig.
pub fn try_kubectl_with(lab: &Lab, kubeconfig: &Path, line: &str) -> Output {
    let mut kubectl = Command::new(programs(VERSION).join("kubectl"));
    kubectl.arg("--kubeconfig").arg(kubeconfig);
    kubectl.arg("--cache-dir").arg(lab.dir.path().join("kubectl"));
    kubectl.args(shell_words::split(line).expect("balanced quotes")).output().expect("kubectl runs")
}

/// Runs kubectl, asserts that it succeeds, and returns standard output.
#[track_caller]
pub fn kubectl(lab: &Lab, line: &str) -> String {
    let output = try_kubectl(lab, line);
    assert!(output.status.success(), "kubectl {line}: {}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}

/// Waits until all custom resources are served. `kubectl wait` alone fails on a definition that has
/// no conditions yet.
#[track_caller]
pub fn wait_for_definitions(lab: &Lab) {
    super::wait_for("the definitions to be established", || {
        try_kubectl(lab, "wait --for condition=Established crd --all")
            .status
            .success()
            .then_some(())
    });
}

/// Returns the arguments of the kubectl commands with `words` that `output` advises, each once and in their order.
#[track_caller]
pub fn advised_kubectl<'a>(output: &'a str, words: &str) -> Vec<&'a str> {
    let mut commands = Vec::new();
    for command in output.split('`').filter_map(|it| it.strip_prefix("kubectl ")) {
        if command.contains(words) && !commands.contains(&command) {
            commands.push(command);
        }
    }
    assert!(!commands.is_empty(), "no advice in {output}");
    commands
}
