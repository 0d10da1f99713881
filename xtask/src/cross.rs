//! Runs Cargo for another target, with Zig as the C compiler and linker.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use crate::process::CmdExt;
use crate::tools::{self, conda};
use crate::workspace;

/// Returns the target directory of cross builds.
///
/// In a shared directory, native and cross builds would wait for each other's lock and invalidate
/// each other's build scripts.
pub(crate) fn target_dir(sh: &Shell) -> Result<PathBuf> {
    workspace::target_dir(sh, "cross")
}

/// Runs `cargo-zigbuild ARGS --target TARGET`.
///
/// If rustup has no standard library for the target, it is compiled from source.
pub(crate) fn run(sh: &Shell, target: &str, args: &[impl AsRef<OsStr>]) -> Result<()> {
    let bin = tools::packaging_tools(sh)?;
    // cargo-zigbuild finds Zig through the first `python3` in PATH.
    let inherited = sh.var_os("PATH").unwrap_or_default();
    let path = std::iter::once(bin.clone()).chain(std::env::split_paths(&inherited));
    let mut zigbuild = cmd!(sh, "{bin}/cargo-zigbuild {args...} --target {target}")
        .env("PATH", std::env::join_paths(path)?)
        .env("CARGO_TARGET_DIR", target_dir(sh)?);

    let rustlib = Path::new(&cmd!(sh, "rustc --print sysroot").read()?).join("lib/rustlib");
    if !rustlib.join(target).is_dir() && !cmd!(sh, "rustup target add {target}").succeeds() {
        zigbuild = zigbuild.args(["-Z", "build-std"]).env("RUSTC_BOOTSTRAP", "1");
        // The C start files come with rustup's library, so Zig has to supply its own.
        let flags = sh.var("RUSTFLAGS").unwrap_or_default();
        zigbuild = zigbuild.env("RUSTFLAGS", format!("{flags} -C link-self-contained=no"));
        if !rustlib.join("src").is_dir() {
            let sources = standard_library_sources(sh).with_context(|| {
                format!("no standard library for {target}; see `rustup target add {target}`")
            })?;
            // Cargo has no other setting for sources outside the toolchain.
            zigbuild = zigbuild.env("__CARGO_TESTS_ONLY_SRC_ROOT", sources);
        }
    }
    zigbuild.run_to_stderr()
}

/// Installs the standard library's sources from conda-forge and returns their directory.
fn standard_library_sources(sh: &Shell) -> Result<PathBuf> {
    let banner = cmd!(sh, "rustc --version").read()?;
    let version = banner.split(' ').nth(1).context("rustc printed no version")?;
    let prefix = workspace::target_dir(sh, "dist-tools")?.join(format!("rust-src-{version}"));
    let sources = prefix.join("lib/rustlib/src/rust/library");
    if !sources.is_dir() {
        conda::install(sh, &prefix, &["--no-deps", &format!("rust-src={version}")])?;
    }
    Ok(sources)
}
