//! The install script, which is published next to the packages.

#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::Result;
use xshell::Shell;

/// The script's name, in the workspace and in a release.
pub(super) const NAME: &str = "install.sh";

/// Copies the script into `out`.
pub(super) fn write(sh: &Shell, out: &Path) -> Result<()> {
    Ok(sh.copy_file(NAME, out.join(NAME))?)
}
