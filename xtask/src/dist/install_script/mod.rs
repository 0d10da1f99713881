//! The install script, which is published next to the packages.

#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::{Result, ensure};
use xshell::Shell;

/// The script's name, in the workspace and in a release.
pub(super) const NAME: &str = "install.sh";

/// The line of the script that leaves the release's location unset.
const NO_LOCATION: &str = "\nrelease=''\n";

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
