//! Installs Debian packages on this machine.

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::process::{self, CmdExt, which};

/// Installs the package of each `(program, package)` pair whose program is not found.
pub(super) fn provide(sh: &Shell, programs: &[(&str, &str)]) -> Result<()> {
    let missing = programs.iter().filter(|(program, _)| which(program).is_none());
    install(sh, &missing.map(|(_, package)| *package).collect::<Vec<_>>())
}

/// Returns the packages that are not installed.
pub(super) fn missing<'a>(sh: &Shell, packages: &[&'a str]) -> Vec<&'a str> {
    let is_installed = |package: &str| {
        let query = cmd!(sh, "dpkg-query --show '--showformat=${db:Status-Status}' {package}");
        query.ignore_stderr().read().is_ok_and(|status| status == "installed")
    };
    packages.iter().copied().filter(|package| !is_installed(package)).collect()
}

/// Installs packages. An empty list needs neither root nor APT.
pub(super) fn install(sh: &Shell, packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    ensure!(
        process::is_root(sh)? && which("apt-get").is_some(),
        "installing packages needs root and apt-get; install them yourself: {}",
        packages.join(" ")
    );
    cmd!(sh, "apt-get update -qq").run_to_stderr()?;
    cmd!(sh, "apt-get install -qq --yes --no-install-recommends {packages...}")
        .env("DEBIAN_FRONTEND", "noninteractive")
        .run_to_stderr()
}
