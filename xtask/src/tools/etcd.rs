//! Installs two versions of the real etcd, which the tests compare with the built-in store.

use std::path::Path;

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use super::apt;
use crate::process::{CmdExt, which};
use crate::workspace;

const DEBIAN_13: &str = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \
                         http://deb.debian.org/debian trixie main\n";

/// Installs the system's etcd (3.4 in Debian 12) and unpacks etcd 3.5 of Debian 13.
///
/// Returns the value of `K3SUP_TEST_ETCDCTL`: both clients, separated by a colon. Each server is in
/// the directory of its client.
pub(crate) fn install(sh: &Shell) -> Result<String> {
    apt::provide(sh, &[("etcdctl", "etcd-client"), ("etcd", "etcd-server")])?;
    let dir = workspace::target_dir(sh, "etcd-tools")?;
    let unpacked = dir.join("usr/bin/etcdctl");
    if !unpacked.exists() || !unpacked.with_file_name("etcd").exists() {
        unpack_from_debian_13(sh, &dir)?;
    }
    let system = which("etcdctl").context("etcdctl is not in PATH")?;
    Ok(format!("{}:{}", system.display(), unpacked.display()))
}

/// Downloads the packages with a private APT state, which leaves the system's sources unchanged.
fn unpack_from_debian_13(sh: &Shell, dir: &Path) -> Result<()> {
    let state = dir.join("apt");
    sh.remove_path(&state)?;
    sh.create_dir(state.join("lists/partial"))?;
    sh.create_dir(state.join("cache/archives/partial"))?;
    sh.write_file(state.join("status"), "")?;
    sh.write_file(state.join("sources.list"), DEBIAN_13)?;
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
