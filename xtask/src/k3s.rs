//! Runs the tests that need a real K3s.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use crate::flags::K3s;
use crate::{install, process, tools};

/// What the hosts need besides K3s. An official release brings its own runtime, other builds may not.
const HOST_PACKAGES: [&str; 9] = [
    "busybox-static",
    "conntrack",
    "containerd",
    "containernetworking-plugins",
    "curl",
    "keepalived",
    "python3",
    "python3-apt",
    "runc",
];

/// Installs the tools, and runs one test at a time, because each has a cluster with pods.
pub(crate) fn run(sh: &Shell, options: K3s) -> Result<()> {
    let K3s { binary, older, k3s_ansible, only, program } = options;
    ensure!(process::is_root(sh)?, "the test hosts need root");
    let filter = only.unwrap_or_else(|| "real_k3s".to_owned());
    let mut tests = cmd!(sh, "cargo test --locked --test hosts {filter}")
        .args(["--", "--ignored", "--nocapture", "--test-threads=1"])
        .env("K3SUP_TEST_K3S", release(sh, &binary)?)
        .env("K3SUP_TEST_K3S_OLDER", release(sh, &older)?);
    if let Some(checkout) = k3s_ansible {
        tests = tests.env("K3SUP_TEST_K3S_ANSIBLE", existing(&checkout)?);
    } else {
        eprintln!("note: without --k3s-ansible, no cluster of k3s-ansible is adopted");
        tests = tests.args(["--skip", "k3s_ansible"]);
    }
    let program = if let Some(path) = program {
        existing(&path)?
    } else {
        install::run(sh)?;
        install::program(sh)?
    };
    let needed = ["kubernetes", "kubernetes-hosts", "helm", "s3", "restic", "postgresql"];
    tools::install(sh, &needed.map(str::to_owned))?;
    Ok(tests.env("K3SUP_TEST_HOSTS", host_image(sh)?).env("K3SUP_TEST_PROGRAM", program).run()?)
}

/// Returns the root file system of the hosts.
pub(crate) fn host_image(sh: &Shell) -> Result<PathBuf> {
    tools::host_image::install(sh, "k3s-hosts", &HOST_PACKAGES.map(str::to_owned))
}

/// Returns the absolute path of a K3s `binary`, if the other files of its release are beside it.
pub(crate) fn release(sh: &Shell, binary: &Path) -> Result<PathBuf> {
    let binary = existing(binary)?;
    let files = sh.read_dir(binary.parent().context("the binary has no directory")?)?;
    for start in ["install.sh", "k3s-airgap-images"] {
        let mut names = files.iter().filter_map(|file| file.file_name()?.to_str());
        let is_there = names.any(|name| name.starts_with(start));
        ensure!(is_there, "put the release's {start}* beside {}", binary.display());
    }
    Ok(binary)
}

fn existing(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("cannot find {}", path.display()))
}
