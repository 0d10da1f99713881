//! The tarball, which unpacks into a prefix such as `/usr/local`.

use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use xshell::{Shell, cmd};

use super::contents::{Contents, normalize_modes};
use super::{Binaries, ETCD_NAMES};
use crate::workspace::PRODUCT;

/// Writes `k3sup-rs-VERSION-ARCH-linux.tar.gz` into `out`.
pub(super) fn write(
    sh: &Shell,
    contents: &Contents,
    binaries: &Binaries,
    out: &Path,
    quick: bool,
) -> Result<()> {
    let name = format!("{PRODUCT}-{}-{}-linux", contents.version, binaries.arch);
    let staging = &contents.staging;
    let prefix = staging.join(&name);
    contents.install(sh, binaries, &prefix)?;
    binaries.install(sh, &prefix.join("bin"))?;
    for link in ETCD_NAMES {
        symlink(PRODUCT, prefix.join("bin").join(link))?;
    }
    normalize_modes(sh, &prefix)?;

    let gzip = if quick { "gzip --no-name --fast" } else { "gzip --no-name --best" };
    let epoch = sh.var("SOURCE_DATE_EPOCH")?;
    cmd!(sh, "tar --create --file {out}/{name}.tar.gz --use-compress-program {gzip}")
        .args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
        .arg(format!("--mtime=@{epoch}"))
        .arg("--directory")
        .args([staging.as_os_str(), name.as_ref()])
        .run()?;
    Ok(())
}
