//! Tries a published K3s release as a new user would: downloaded by `up`, with default settings.
//!
//! The other tests on a real K3s take a local binary, and disable its packaged components.

use std::path::PathBuf;

use anyhow::{Context, Result};
use xshell::{Cmd, Shell, cmd};

use crate::flags::TryK3s;
use crate::process::step;
use crate::{install, workspace};

/// Fails on a host with the files of a cluster, which the restore and the reset would destroy.
const IS_UNUSED: &str = "test ! -e /var/lib/rancher/k3s && test ! -e /etc/rancher/k3s";

/// Waits for the packaged components. Helm's jobs come first, because they create Deployments.
const COMPONENTS_RUN: &str = r#"
kube() { kubectl --namespace kube-system "$@"; }
available() {
    charts=$(kube get helmcharts --output name) || return
    [ -z "$charts" ] || kube wait jobs --all --for condition=Complete --timeout 0 || return
    kube wait deployments --all --for condition=Available --timeout 0
}
for _ in $(seq 120); do available 2>/dev/null && exit; sleep 5; done
kube get pods; exit 1
"#;

/// sudo's `PATH` may lack K3s's directory, and the host may have a kubectl of its own.
const ENVIRONMENT: &str =
    r#"export PATH="/usr/local/bin:$PATH" KUBECONFIG=/etc/rancher/k3s/k3s.yaml"#;

/// Runs the trial. After a failure, the host is left as it is.
pub(crate) fn run(sh: &Shell, options: TryK3s) -> Result<()> {
    let TryK3s { release, host, program, mut extra_vars } = options;
    let program = if let Some(path) = program {
        std::path::absolute(path)?
    } else {
        install::run(sh)?;
        install::program(sh)?
    };
    // An empty cache forces the download, and the user's own clusters stay out of reach.
    let dir = workspace::empty_target_dir(sh, "try-k3s")?;
    for kind in ["CACHE", "CONFIG", "STATE"] {
        sh.set_var(format!("XDG_{kind}_HOME"), dir.join(kind.to_lowercase()));
    }
    let inventory = dir.join("inventory.yaml");
    sh.set_var("K3SUP_INVENTORY", &inventory);
    // In the workspace, `playbooks/` would override those of the program.
    sh.change_dir(&dir);
    cmd!(sh, "{program} init --distribution k3s --servers server={host} --file {inventory}")
        .ignore_stdout()
        .run()?;
    extra_vars.push(release_variable(&release));

    let trial = Trial { sh, program, extra_vars };
    trial
        .on_host(IS_UNUSED)
        .with_context(|| format!("{host} must be reachable, and without K3s"))?;
    step("up", || trial.up())?;
    step("snapshot and restore", || trial.restore())?;
    step("reset", || Ok(trial.command(&["reset", "--yes"]).run()?))
}

/// Returns the setting that selects a release or a channel.
fn release_variable(release: &str) -> String {
    let is_release = release.matches('.').count() > 1;
    format!("k3s_{}={release}", if is_release { "version" } else { "channel" })
}

struct Trial<'a> {
    sh: &'a Shell,
    program: PathBuf,
    extra_vars: Vec<String>,
}

impl Trial<'_> {
    fn up(&self) -> Result<()> {
        self.command(&["up", "--yes"]).run()?;
        self.on_host("k3s --version && kubectl get nodes")?;
        self.check_health()
    }

    fn restore(&self) -> Result<()> {
        self.on_host("kubectl create configmap trial --from-literal state=saved")?;
        self.command(&["snapshot", "save"]).run()?;
        self.on_host("kubectl delete configmap trial")?;
        self.command(&["restore", "--snapshot", "latest", "--yes"]).run()?;
        self.on_host("kubectl get configmap trial")
            .context("the restore did not bring back a deleted object")?;
        self.check_health()
    }

    fn check_health(&self) -> Result<()> {
        self.on_host(COMPONENTS_RUN).context("K3s's packaged components do not start")?;
        self.command(&["status"]).run()?;
        self.command(&["up", "--check"])
            .run()
            .context("another `up` would not leave the host unchanged")
    }

    fn on_host(&self, script: &str) -> Result<()> {
        let script = &format!("{ENVIRONMENT}; {script}");
        Ok(self.command(&["exec", "all", "--become"]).args(["--", script]).quiet().run()?)
    }

    fn command(&self, args: &[&str]) -> Cmd<'_> {
        let vars = self.extra_vars.iter().flat_map(|vars| ["--extra-vars", vars]);
        self.sh.cmd(&self.program).args(args).args(vars)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minor_version_is_a_channel() {
        assert_eq!(release_variable("v1.36.3+k3s1"), "k3s_version=v1.36.3+k3s1");
        assert_eq!(release_variable("v1.36"), "k3s_channel=v1.36");
        assert_eq!(release_variable("stable"), "k3s_channel=stable");
    }
}
