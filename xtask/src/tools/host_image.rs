//! Builds the Debian root file system from which the test hosts boot under systemd-nspawn.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use super::apt;
use crate::process::{self, CmdExt};
use crate::workspace;

/// The programs that build and run the hosts, with their packages.
const HOST_PROGRAMS: [(&str, &str); 6] = [
    ("systemd-nspawn", "systemd-container"),
    ("debootstrap", "debootstrap"),
    ("ip", "iproute2"),
    ("ssh-keygen", "openssh-client"),
    ("curl", "curl"),
    ("etcdctl", "etcd-client"),
];

/// The packages of every image. Kubelets need iptables.
const PACKAGES: [&str; 11] = [
    "systemd",
    "systemd-sysv",
    "dbus",
    "libpam-systemd",
    "openssh-server",
    "sudo",
    "iproute2",
    "procps",
    "ca-certificates",
    "haproxy",
    "iptables",
];

/// These units would change a host while a test compares its files.
const MASKED_UNITS: [&str; 6] = [
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "dpkg-db-backup.timer",
    "e2scrub_all.timer",
    "fstrim.timer",
    "console-getty.service",
];

/// The name of the image from which the others are copied.
const DEFAULT: &str = "hosts";

/// The directory name of an image until it is complete.
const INCOMPLETE: &str = "rootfs.part";

/// Returns the image of the host tests, which is in `target/hosts`.
pub(crate) fn install_default(sh: &Shell) -> Result<PathBuf> {
    install(sh, DEFAULT, &[])
}

/// Returns an image with `extra` packages in `target/<name>`, building it if necessary.
///
/// An existing image is reused if it has all the packages. After any other change to the recipe,
/// remove the directory.
pub(crate) fn install(sh: &Shell, name: &str, extra: &[String]) -> Result<PathBuf> {
    // The directory may be emptied below, so it must not be one that holds anything else.
    ensure!(
        name.contains("hosts") && !name.contains('/'),
        "`{name}` must be a directory name that contains `hosts`, such as `k3s-hosts`"
    );
    apt::provide(sh, &HOST_PROGRAMS)?;
    let packages: Vec<_> = PACKAGES.into_iter().chain(extra.iter().map(String::as_str)).collect();
    let is_usable = |image: &PathBuf| {
        image.extension().is_none_or(|extension| extension != "part")
            && cmd!(sh, "dpkg-query --admindir={image}/var/lib/dpkg --status")
                .args(&packages)
                .succeeds()
    };
    if let Some(image) = sh.read_dir(workspace::target_dir(sh, name)?)?.into_iter().find(is_usable)
    {
        return Ok(image);
    }
    ensure!(process::is_root(sh)?, "building the image of the test hosts needs root");
    let incomplete = workspace::empty_target_dir(sh, name)?.join(INCOMPLETE);
    if name == DEFAULT {
        build(sh, &incomplete, &packages.join(","))?;
    } else {
        extend_default(sh, &incomplete, extra)?;
    }
    let image = incomplete.with_extension("");
    std::fs::rename(incomplete, &image)?;
    Ok(image)
}

/// Downloads `packages` into the apt cache of `image`, so that hosts without a network can install
/// them.
pub(crate) fn cache_packages(sh: &Shell, image: &Path, packages: &[&str]) -> Result<()> {
    cmd!(sh, "chroot {image} apt-get --quiet update").run_to_stderr()?;
    cmd!(sh, "chroot {image} apt-get --quiet --yes install --download-only --no-install-recommends")
        .args(packages)
        .run_to_stderr()
}

/// Copies the default image to `root` and installs `packages`, which is faster than a new build.
fn extend_default(sh: &Shell, root: &Path, packages: &[String]) -> Result<()> {
    let default = install_default(sh)?;
    cmd!(sh, "cp --archive {default} {root}").run_to_stderr()?;
    add_packages(sh, root, packages)
}

/// Installs `packages` in the tree at `root`.
pub(super) fn add_packages(sh: &Shell, root: &Path, packages: &[impl AsRef<OsStr>]) -> Result<()> {
    // Without this policy, a package could start its service on this machine.
    let policy = root.join("usr/sbin/policy-rc.d");
    sh.write_file(&policy, "#!/bin/sh\nexit 101\n")?;
    cmd!(sh, "chmod +x {policy}").run_to_stderr()?;
    cmd!(sh, "chroot {root} apt-get --quiet update").run_to_stderr()?;
    cmd!(sh, "chroot {root} apt-get --quiet --yes install --no-install-recommends {packages...}")
        .env("DEBIAN_FRONTEND", "noninteractive")
        .run_to_stderr()?;
    Ok(sh.remove_path(policy)?)
}

fn build(sh: &Shell, root: &Path, packages: &str) -> Result<()> {
    cmd!(sh, "debootstrap --variant=minbase --include={packages} bookworm {root}")
        .arg("http://deb.debian.org/debian")
        .env("DEBIAN_FRONTEND", "noninteractive")
        .run_to_stderr()?;
    cmd!(sh, "find {root}/var/cache/apt/archives -name *.deb -delete").run_to_stderr()?;
    cmd!(sh, "find {root}/var/lib/apt/lists -mindepth 1 -delete").run_to_stderr()?;
    // Each host gets its own host keys and machine ID.
    cmd!(sh, "find {root}/etc/ssh -name ssh_host_* -delete").run_to_stderr()?;
    sh.write_file(root.join("etc/machine-id"), "")?;
    // The tests decide whether this user may use sudo.
    cmd!(sh, "chroot {root} useradd --create-home --shell /bin/bash ops").run_to_stderr()?;
    for unit in MASKED_UNITS {
        cmd!(sh, "ln -sfn /dev/null {root}/etc/systemd/system/{unit}").run_to_stderr()?;
    }
    cmd!(sh, "chroot {root} systemctl --quiet disable haproxy").run_to_stderr()
}
