//! Installs Python packages into virtual environments.

use std::path::{Path, PathBuf};

use anyhow::Result;
use xshell::{Shell, cmd};

use super::apt;
use crate::process::CmdExt;

/// Makes `dir` a virtual environment with `requirements`, and returns its `bin` directory.
pub(crate) fn venv(sh: &Shell, dir: &Path, requirements: &[&str]) -> Result<PathBuf> {
    let bin = dir.join("bin");
    let stamp = dir.join("xtask-requirements.txt");
    let wanted = requirements.join("\n");
    // `python` is a link to the system's interpreter, which may have been removed.
    let usable = bin.join("python").exists() && bin.join("pip").exists();
    if usable && sh.read_file(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(bin);
    }
    let create = || cmd!(sh, "python3 -m venv --clear {dir}").run_to_stderr();
    if !usable && create().is_err() {
        apt::install(sh, &["python3-venv"])?;
        create()?;
    }
    cmd!(sh, "{bin}/python -m pip install --quiet --disable-pip-version-check {requirements...}")
        .run_to_stderr()?;
    sh.write_file(stamp, wanted)?;
    Ok(bin)
}
