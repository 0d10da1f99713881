//! The workspace's directories and its Cargo metadata.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jzon::JsonValue;
use xshell::{Shell, cmd};

/// The name of the root package and of its main binary.
pub(crate) const PRODUCT: &str = "k3sup-rs";

/// Returns a shell whose working directory is the workspace root.
pub(crate) fn shell() -> Result<Shell> {
    let sh = Shell::new()?;
    let manifest = cmd!(sh, "cargo locate-project --workspace --message-format plain").read()?;
    sh.change_dir(Path::new(&manifest).parent().context("the manifest has no directory")?);
    Ok(sh)
}

/// Creates `target/<name>` and returns its canonical path.
///
/// This ignores `CARGO_TARGET_DIR`, because the tests look for their tools in `target/`.
pub(crate) fn target_dir(sh: &Shell, name: &str) -> Result<PathBuf> {
    Ok(sh.create_dir(Path::new("target").join(name))?.canonicalize()?)
}

/// Like [`target_dir`], but removes the directory's previous contents.
pub(crate) fn empty_target_dir(sh: &Shell, name: &str) -> Result<PathBuf> {
    sh.remove_path(Path::new("target").join(name))?;
    target_dir(sh, name)
}

/// The output of `cargo metadata` for the host platform.
pub(crate) struct Metadata(JsonValue);

impl Metadata {
    /// Runs `cargo metadata`.
    pub(crate) fn load(sh: &Shell) -> Result<Self> {
        let host = cmd!(sh, "rustc --print host-tuple").read()?;
        let json = cmd!(sh, "cargo metadata --locked --format-version 1 --filter-platform {host}");
        Ok(Self(jzon::parse(&json.read()?).context("cannot parse the output of cargo metadata")?))
    }

    /// Returns the packages that are members of the workspace.
    pub(crate) fn members(&self) -> impl Iterator<Item = &JsonValue> {
        let ids = &self.0["workspace_members"];
        self.0["packages"].members().filter(|package| ids.members().any(|id| *id == package["id"]))
    }
}

/// Returns the directory of a package from [`Metadata::members`].
pub(crate) fn package_dir(package: &JsonValue) -> Result<&Path> {
    Path::new(text(&package["manifest_path"])).parent().context("a package has no manifest path")
}

/// Returns a JSON string, or an empty string for any other value.
pub(crate) fn text(value: &JsonValue) -> &str {
    value.as_str().unwrap_or_default()
}
