//! Installs upstream Kubernetes and its DNS server from conda-forge, and the image of hosts that run pods.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use xshell::Shell;

use super::{conda, host_image};
use crate::workspace::target_dir;

/// The release that the tests upgrade from, and the one that they run.
const VERSIONS: [&str; 2] = ["1.33.4", "1.34.3"];

const HELM: &str = "kubernetes-helm=4.2.0";

const COREDNS: &str = "coredns=1.8.4";

/// Installs each release into `target/kubernetes/VERSION`, and returns the programs of the newest.
pub(super) fn install(sh: &Shell) -> Result<PathBuf> {
    let dir = target_dir(sh, "kubernetes")?;
    let environment = |name: &str, packages: &[&str]| {
        let (prefix, marker) = (dir.join(name), dir.join(format!("{name}.installed")));
        if !marker.exists() {
            ensure!(conda::is_available(), "Kubernetes comes from conda-forge: install micromamba");
            conda::install(sh, &prefix, packages)?;
            sh.write_file(marker, "")?;
        }
        Ok(prefix.join("bin"))
    };
    let mut newest = environment("coredns", &[COREDNS])?;
    for version in VERSIONS {
        let packages = ["server", "client"].map(|part| format!("kubernetes-{part}={version}"));
        newest = environment(version, &packages.each_ref().map(String::as_str))?;
    }
    Ok(newest)
}

/// Installs Helm, and returns its path.
pub(super) fn install_helm(sh: &Shell) -> Result<PathBuf> {
    let prefix = target_dir(sh, "helm")?;
    let program = prefix.join("bin/helm");
    if !program.exists() {
        conda::install(sh, &prefix, &[HELM])?;
    }
    Ok(program)
}

/// Returns the image of hosts that have the packages for pods in their cache, for `up` to install.
pub(crate) fn install_hosts(sh: &Shell) -> Result<PathBuf> {
    let packages = ["busybox-static", "curl", "keepalived"].map(str::to_owned);
    let image = host_image::install(sh, "kubernetes-hosts", &packages)?;
    let marker = image.join("var/cache/apt/pod-packages");
    let cached = ["containerd", "runc", "containernetworking-plugins", "docker-registry"];
    if sh.read_file(&marker).ok() != Some(cached.join(" ")) {
        host_image::cache_packages(sh, &image, &cached)?;
        sh.write_file(marker, cached.join(" "))?;
    }
    Ok(image)
}
