//! Installs the versions of etcd that the tests and benchmarks compare with the built-in store.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use super::apt;
use crate::process::{CmdExt, which};
use crate::workspace;

const DEBIAN_ARCHIVE: &str = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \
                              http://deb.debian.org/debian";

/// Installs the system's etcd (3.4 in Debian 12) and unpacks etcd 3.5 of Debian 13.
///
/// Returns the value of `K3SUP_TEST_ETCDCTL`: both clients, separated by a colon. Each server is in
/// the directory of its client.
pub(crate) fn install(sh: &Shell) -> Result<String> {
    apt::provide(sh, &[("etcdctl", "etcd-client"), ("etcd", "etcd-server")])?;
    let unpacked = provide(sh, "etcd-tools", "trixie")?.join("etcdctl");
    let system = which("etcdctl").context("etcdctl is not in PATH")?;
    Ok(format!("{}:{}", system.display(), unpacked.display()))
}

/// Unpacks the etcd of Debian unstable, and returns the directory of its programs.
pub(super) fn install_newest(sh: &Shell) -> Result<PathBuf> {
    provide(sh, "etcd-bench", "sid")
}

/// Unpacks the etcd of a Debian `suite` into `target/<name>` unless it is there, and returns the
/// directory of its programs.
fn provide(sh: &Shell, name: &str, suite: &str) -> Result<PathBuf> {
    let dir = workspace::target_dir(sh, name)?;
    let bin = dir.join("usr/bin");
    if !bin.join("etcdctl").exists() || !bin.join("etcd").exists() {
        unpack(sh, suite, &dir)?;
    }
    Ok(bin)
}

/// Downloads the packages with a private APT state, which leaves the system's sources unchanged.
fn unpack(sh: &Shell, suite: &str, dir: &Path) -> Result<()> {
    let state = dir.join("apt");
    sh.remove_path(&state)?;
    sh.create_dir(state.join("lists/partial"))?;
    sh.create_dir(state.join("cache/archives/partial"))?;
    sh.write_file(state.join("status"), "")?;
    sh.write_file(state.join("sources.list"), format!("{DEBIAN_ARCHIVE} {suite} main\n"))?;
    let _in_state = sh.push_dir(&state);
    let apt_get = || {
        cmd!(sh, "apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::SourceParts=/dev/null")
            .args(["-o", &format!("Dir::Etc::SourceList={}/sources.list", state.display())])
            .args(["-o", &format!("Dir::State::Lists={}/lists", state.display())])
            .args(["-o", &format!("Dir::State::status={}/status", state.display())])
            .args(["-o", &format!("Dir::Cache={}/cache", state.display())])
    };
    apt_get().arg("update").run_to_stderr()?;
    apt_get().args(["download", "etcd-client", "etcd-server"]).run_to_stderr()?;
    for file in sh.read_dir(&state)? {
        if file.extension().is_some_and(|extension| extension == "deb") {
            cmd!(sh, "dpkg-deb --extract {file} {dir}").run_to_stderr()?;
        }
    }
    Ok(())
}
