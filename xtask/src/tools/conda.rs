//! Installs prebuilt programs from conda-forge.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::process::{CmdExt, which};

/// Returns whether micromamba is installed.
pub(crate) fn is_available() -> bool {
    which("micromamba").is_some()
}

/// Makes `prefix` an environment with `packages`, unless it is one, and returns its `bin` directory.
pub(crate) fn provide(sh: &Shell, prefix: &Path, packages: &[&str]) -> Result<PathBuf> {
    let stamp = prefix.join("xtask-packages.txt");
    let wanted = packages.join(" ");
    if !sh.read_file(&stamp).is_ok_and(|installed| installed == wanted) {
        ensure!(is_available(), "install micromamba, which is needed to install {wanted}");
        install(sh, prefix, packages)?;
        sh.write_file(stamp, wanted)?;
    }
    Ok(prefix.join("bin"))
}

/// Creates the environment `prefix`, replacing what an interrupted installation left there.
pub(crate) fn install(sh: &Shell, prefix: &Path, args: &[&str]) -> Result<()> {
    sh.remove_path(prefix)?;
    cmd!(sh, "micromamba create --quiet --yes --prefix {prefix} --channel conda-forge {args...}")
        .run_to_stderr()
}
