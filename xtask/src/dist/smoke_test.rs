//! Installs each package of `target/dist` as a user would, and starts a lab cluster with it.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use super::{EXECUTOR, file_server, install_script};
use crate::install;
use crate::process::{self, CmdExt, Job};
use crate::tools::python;
use crate::workspace::PRODUCT;

/// A user's first session. It runs in an empty directory, without the source tree.
const FIRST_SESSION: &str = r#"
set -eux -o pipefail
ip link set lo up
trap 'k3sup-rs lab rm --yes' EXIT
k3sup-rs up -i inventories/lab.yaml
test "$(k3sup-rs nodes -i inventories/lab.yaml | grep -cw Ready)" = 5
. ~/.config/k3sup-rs/clusters/lab/etcdctl.env
etcdctl put key value
test "$(etcdctl get key --print-value-only)" = value
etcd --version
"#;

/// Tests the packages of this machine's architecture and, optionally, `cargo xtask install`.
pub(crate) fn run(sh: &Shell, with_cargo_install: bool) -> Result<()> {
    ensure!(process::is_root(sh)?, "testing the packages needs root, for dpkg and for unshare");
    let dist = super::output_dir(sh)?;
    {
        let _in_dist = sh.push_dir(&dist);
        cmd!(sh, "sha256sum --quiet --check SHA256SUMS").run()?;
    }
    let files = sh.read_dir(&dist)?;
    let find = |suffix: String| {
        let file = files.iter().find(|file| file.to_string_lossy().ends_with(&suffix));
        file.with_context(|| format!("{} has no file *{suffix}", dist.display()))
    };
    let arch = std::env::consts::ARCH;
    let debian_arch = cmd!(sh, "dpkg --print-architecture").read()?;
    let temp = sh.create_temp_dir()?;
    let work = temp.path();

    let _deb = InstalledDeb::install(sh, find(format!("_{debian_arch}.deb"))?)?;
    let mut methods = vec![
        ("deb", PathBuf::from("/usr/bin")),
        ("tarball", install_with_script(sh, &dist, work)?),
        ("pipx", install_wheel(sh, find(format!("_{arch}.whl"))?, work)?),
    ];
    if with_cargo_install {
        methods.push(("cargo", install::bin_dir(sh)?));
    }
    let sessions = methods.iter().map(|(name, bin)| start_session(sh, name, bin, work));
    let sessions = sessions.collect::<Result<Vec<_>>>()?;
    process::all_succeeded(sessions.into_iter().map(Job::wait))
}

/// Starts [`FIRST_SESSION`] with the programs in `bin`, a new home, and an empty environment.
fn start_session(sh: &Shell, name: &str, bin: &Path, work: &Path) -> Result<Job> {
    let home = work.join(name);
    let dir = sh.create_dir(home.join("here"))?;
    // All labs use the same addresses, so each gets its own network namespace.
    let session = cmd!(sh, "unshare --net env --ignore-environment --chdir={dir} HOME={home}")
        .arg(format!("PATH={}:/usr/bin:/bin:/usr/sbin:/sbin", bin.display()))
        .args(["LANG=C.UTF-8", "bash", "--norc", "-c", FIRST_SESSION]);
    Job::spawn(sh, &format!("lab-from-{name}"), session)
}

/// Installs the tarball with the install script, over HTTP, and returns its `bin` directory.
fn install_with_script(sh: &Shell, dist: &Path, work: &Path) -> Result<PathBuf> {
    let url = file_server::start(dist)?;
    let script = dist.join(install_script::NAME);
    let prefix = work.join("usr");
    let path = work.join("script-path");
    install_script::link_required_programs(sh, &path)?;
    cmd!(sh, "/bin/sh {script} --from {url} --prefix {prefix}")
        .env_clear()
        .env("PATH", path)
        .run()?;
    for file in [&format!("bin/{EXECUTOR}"), "bin/etcdctl", "share/man/man1/k3sup-rs-up.1.gz"] {
        ensure!(prefix.join(file).exists(), "the script did not install {file}");
    }
    Ok(prefix.join("bin"))
}

/// Installs the wheel with pipx and returns the directory of its programs.
fn install_wheel(sh: &Shell, wheel: &Path, work: &Path) -> Result<PathBuf> {
    let venv = python::venv(sh, &work.join("venv"), &["pipx==1.21.8"])?;
    let bin = work.join("pipx-bin");
    cmd!(sh, "{venv}/pipx install --quiet {wheel}")
        .env("HOME", work)
        .env("PIPX_HOME", work.join("pipx-home"))
        .env("PIPX_BIN_DIR", &bin)
        .run()?;
    Ok(bin)
}

/// The Debian package, installed on this machine until the value is dropped.
struct InstalledDeb<'a>(&'a Shell);

impl<'a> InstalledDeb<'a> {
    fn install(sh: &'a Shell, deb: &Path) -> Result<Self> {
        // Created first, so that a partial installation is purged too.
        let installed = Self(sh);
        cmd!(sh, "dpkg --install {deb}").run()?;
        Ok(installed)
    }
}

impl Drop for InstalledDeb<'_> {
    fn drop(&mut self) {
        if let Err(error) = cmd!(self.0, "dpkg --purge {PRODUCT}").run_to_stderr() {
            eprintln!("warning: {error}");
        }
    }
}
