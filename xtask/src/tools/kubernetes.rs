//! Installs upstream Kubernetes and its DNS server from conda-forge, and the image of hosts that run pods.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use xshell::Shell;

use super::{conda, host_image, python};
use crate::workspace::target_dir;

/// The releases that the tests upgrade from, and the one that they run.
const VERSIONS: [&str; 3] = ["1.32.3", "1.33.4", "1.34.3"];

const HELM: &str = "kubernetes-helm=4.2.0";

const HELM_3: &str = "kubernetes-helm=3.19.0";

const COREDNS: &str = "coredns=1.8.4";

const POD_PACKAGES: &[&str] =
    &["containerd", "runc", "containernetworking-plugins", "docker-registry", "nftables"];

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

/// Installs Helm 3 and 4, and the Python client that `kubernetes.core` needs. Returns Helm 4's path.
pub(super) fn install_helm(sh: &Shell) -> Result<PathBuf> {
    for (name, package) in [("helm", HELM), ("helm3", HELM_3)] {
        let prefix = target_dir(sh, name)?;
        if !prefix.join("bin/helm").exists() {
            conda::install(sh, &prefix, &[package])?;
        }
    }
    python::venv(sh, &target_dir(sh, "kubernetes-python")?, &["kubernetes==34.1.0"])?;
    Ok(target_dir(sh, "helm")?.join("bin/helm"))
}

/// Returns the image of hosts that have the packages for pods in their cache, for `up` to install.
pub(crate) fn install_hosts(sh: &Shell) -> Result<PathBuf> {
    hosts_with_cache(sh, "kubernetes-hosts", &[POD_PACKAGES])
}

/// Returns a similar image, whose cache also has the packages that `tests/hosts/systems` installs.
pub(super) fn install_system_hosts(sh: &Shell) -> Result<PathBuf> {
    let openrc = ["openrc", "sysvinit-core", "ifupdown"];
    let others =
        ["firewalld", "needrestart", "network-manager", "dnf", "zypper", "rpm", "createrepo-c"];
    hosts_with_cache(sh, "system-hosts", &[POD_PACKAGES, &openrc, &others])
}

/// The `sets` of packages are cached one by one, because they may conflict.
fn hosts_with_cache(sh: &Shell, name: &str, sets: &[&[&str]]) -> Result<PathBuf> {
    let packages = ["busybox-static", "curl", "keepalived"].map(str::to_owned);
    let image = host_image::install(sh, name, &packages)?;
    let (marker, cached) = (image.join("var/cache/apt/pod-packages"), sets.concat().join(" "));
    if sh.read_file(&marker).ok().as_ref() != Some(&cached) {
        for set in sets {
            host_image::cache_packages(sh, &image, set)?;
        }
        sh.write_file(marker, cached)?;
    }
    Ok(image)
}
