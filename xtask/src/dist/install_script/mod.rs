//! The install script, which is published next to the packages.

#[cfg(test)]
mod tests;

use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use xshell::Shell;

use crate::process::which;

/// The script's name, in the workspace and in a release.
pub(super) const NAME: &str = "install.sh";

/// The line of the script that leaves the release's location unset.
const NO_LOCATION: &str = "\nrelease=''\n";

/// The programs that the script runs.
const REQUIRED_PROGRAMS: &str =
    "cat cp curl cut find grep gzip mkdir mktemp mv readlink rm sha256sum tar uname";

/// Copies the script into `out`.
pub(super) fn write(sh: &Shell, out: &Path) -> Result<()> {
    Ok(sh.copy_file(NAME, out.join(NAME))?)
}

/// Returns `script` with `url` as the default of its `--from` option.
pub(super) fn with_default_location(script: &str, url: &str) -> Result<String> {
    ensure!(
        (url.starts_with("https://") || url.starts_with("http://")) && !url.contains('\''),
        "the release's location must be an HTTP or HTTPS URL without quotes: {url}"
    );
    ensure!(script.contains(NO_LOCATION), "{NAME} lacks the line `{}`", NO_LOCATION.trim());
    Ok(script.replacen(NO_LOCATION, &format!("\nrelease='{url}'\n"), 1))
}

/// Creates `dir` with links to only the programs that the script runs, for use as its `PATH`.
///
/// The script leaves out the names of an etcd that it finds, and the test tools include one.
pub(super) fn link_required_programs(sh: &Shell, dir: &Path) -> Result<()> {
    sh.create_dir(dir)?;
    for name in REQUIRED_PROGRAMS.split(' ') {
        let program = which(name).with_context(|| format!("{name} is not installed"))?;
        symlink(program, dir.join(name))?;
    }
    Ok(())
}
