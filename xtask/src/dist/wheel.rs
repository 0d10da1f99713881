//! The Python wheel, for `pipx install`.
//!
//! maturin cannot package a binary that it did not build, and the wheel needs manual pages that the
//! binary generates. The tree is therefore assembled here and archived by `wheel pack`.

use std::fmt::Write;
use std::path::Path;

use anyhow::Result;
use xshell::{Shell, cmd};

use super::contents::{Contents, normalize_modes};
use super::{Binaries, ETCD_NAMES};
use crate::tools;
use crate::workspace::PRODUCT;

/// A static binary runs with any C library.
const PLATFORMS: [&str; 3] = ["manylinux_2_17", "manylinux2014", "musllinux_1_1"];

/// Writes `k3sup_rs-VERSION-py3-none-PLATFORMS.whl` into `out`.
pub(super) fn write(
    sh: &Shell,
    contents: &Contents,
    binaries: &Binaries,
    out: &Path,
) -> Result<()> {
    let Contents { version, description, license, .. } = contents;
    let tree = contents.staging.join(format!("wheel-{}", binaries.arch));
    let data = tree.join(format!("k3sup_rs-{version}.data"));
    contents.install(sh, binaries, &data.join("data"))?;
    binaries.install(sh, &data.join("scripts"))?;
    // A wheel cannot contain symbolic links.
    for name in ETCD_NAMES {
        let subcommand = if name == "etcd" { "etcd" } else { "etcdctl" };
        let script = data.join("scripts").join(name);
        let body = format!("#!/bin/sh\nexec \"$(dirname \"$0\")/{PRODUCT}\" {subcommand} \"$@\"\n");
        sh.write_file(&script, body)?;
        cmd!(sh, "chmod +x {script}").quiet().run()?;
    }

    let dist_info = tree.join(format!("k3sup_rs-{version}.dist-info"));
    let readme = sh.read_file("README.md")?;
    let metadata = format!(
        "Metadata-Version: 2.4\nName: {PRODUCT}\nVersion: {version}\nSummary: {description}\n\
         License-Expression: {license}\nDescription-Content-Type: text/markdown\n\n{readme}"
    );
    sh.write_file(dist_info.join("METADATA"), metadata)?;
    let mut wheel = format!("Wheel-Version: 1.0\nGenerator: {PRODUCT}\nRoot-Is-Purelib: false\n");
    for platform in PLATFORMS {
        writeln!(wheel, "Tag: py3-none-{platform}_{}", binaries.arch)?;
    }
    sh.write_file(dist_info.join("WHEEL"), wheel)?;
    normalize_modes(sh, &tree)?;

    let bin = tools::packaging_tools(sh)?;
    Ok(cmd!(sh, "{bin}/python -m wheel pack --dest-dir {out} {tree}").run()?)
}
