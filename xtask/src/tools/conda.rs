//! Installs prebuilt programs from conda-forge.

use std::path::Path;

use anyhow::Result;
use xshell::{Shell, cmd};

use crate::process::{CmdExt, which};

/// Returns whether micromamba is installed.
pub(crate) fn is_available() -> bool {
    which("micromamba").is_some()
}

/// Creates the environment `prefix`, replacing what an interrupted installation left there.
pub(crate) fn install(sh: &Shell, prefix: &Path, args: &[&str]) -> Result<()> {
    sh.remove_path(prefix)?;
    cmd!(sh, "micromamba create --quiet --yes --prefix {prefix} --channel conda-forge {args...}")
        .run_to_stderr()
}
