//! The Debian package. cargo-deb builds it from `[package.metadata.deb]` in the root manifest.

use std::path::Path;

use anyhow::Result;
use xshell::{Shell, cmd};

use super::Binaries;
use super::contents::Contents;
use crate::tools;
use crate::workspace::PRODUCT;

/// Writes `k3sup-rs_VERSION_ARCH.deb` into `out`.
pub(super) fn write(
    sh: &Shell,
    contents: &Contents,
    binaries: &Binaries,
    out: &Path,
    quick: bool,
) -> Result<()> {
    let usr = contents.staging.join("deb");
    sh.remove_path(&usr)?;
    contents.install(sh, binaries, &usr)?;
    binaries.install(sh, &usr.join("bin"))?;
    // Debian's zsh reads another directory, and the manifest installs the licence as `copyright`.
    let zsh = usr.join("share/zsh");
    std::fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
    sh.remove_path(usr.join("share/doc/k3sup-rs/LICENSE"))?;

    let cargo_deb = tools::cargo_deb(sh)?;
    let target = binaries.target();
    let fast = quick.then_some("--fast");
    cmd!(sh, "{cargo_deb} --package {PRODUCT} --no-build --no-strip --target {target}")
        .args(["--locked", "--compress-type", "gz", "--compress-system"])
        .args(fast)
        .arg("--output")
        .arg(out)
        .run()?;
    Ok(())
}
