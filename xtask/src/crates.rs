//! Checks that the archives which `cargo publish` would upload are complete.
//!
//! `cargo package` can verify this by compiling each archive, but that takes minutes. Here each
//! archive is compared with the list of files that the compiler read for the crate's library.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use jzon::JsonValue;
use xshell::{Shell, cmd};

use crate::compile::{Compilation, Library};
use crate::workspace::{self, Metadata, text};

/// Packages every publishable crate, and fails if an archive lacks a file that was compiled.
pub(crate) fn check(sh: &Shell, compilation: &Compilation) -> Result<()> {
    let metadata = Metadata::load(sh)?;
    let (public, private): (Vec<_>, Vec<_>) =
        metadata.members().partition(|package| package["publish"].is_null());
    let excluded = private.iter().map(|package| format!("--exclude={}", package["name"]));
    let target = workspace::target_dir(sh, "")?;
    cmd!(sh, "cargo package --quiet --workspace {excluded...} --no-verify --allow-dirty")
        .env("CARGO_TARGET_DIR", &target)
        .run()?;

    let (mut compiled, mut missing) = (0, 0);
    for package in public {
        let Some(library) = compilation.libraries(&package["id"]).pop() else { continue };
        let sources = source_files(sh, &library)?;
        for file in sources.difference(&archived_files(sh, package, &target)?) {
            println!("the archive of {} lacks {}", package["name"], file.display());
            missing += 1;
        }
        compiled += sources.len();
    }
    println!("{compiled} files were compiled, {missing} of them are not packaged");
    ensure!(compiled > 0, "the compiler's dependency files list no sources");
    ensure!(missing == 0, "some crate archives are incomplete");
    Ok(())
}

/// Returns the canonical paths of the workspace's files that the compiler read for `library`.
fn source_files(sh: &Shell, library: &Library<'_>) -> Result<BTreeSet<PathBuf>> {
    let root = sh.current_dir().canonicalize()?;
    let dep_info = sh.read_file(library.path.with_file_name(library.unit_name() + ".d"))?;
    // Each input has a Makefile rule of its own, without prerequisites.
    let inputs = dep_info.lines().filter_map(|line| line.strip_suffix(':'));
    Ok(inputs
        .filter_map(|input| root.join(input.replace("\\ ", " ")).canonicalize().ok())
        .filter(|file| file.starts_with(&root) && !file.starts_with(root.join("target")))
        // Clippy reports its configuration as an input.
        .filter(|file| !file.ends_with("clippy.toml") && !file.ends_with("Cargo.toml"))
        .collect())
}

/// Returns the canonical paths of the files from which the archive of `package` was made.
fn archived_files(sh: &Shell, package: &JsonValue, target: &Path) -> Result<BTreeSet<PathBuf>> {
    let prefix = format!("{}-{}", text(&package["name"]), text(&package["version"]));
    let archive = target.join(format!("package/{prefix}.crate"));
    let dir = workspace::package_dir(package)?;
    let entries = cmd!(sh, "tar --list --quoting-style=literal --file {archive}").read()?;
    Ok(entries
        .lines()
        .filter_map(|entry| Path::new(entry).strip_prefix(&prefix).ok())
        .filter_map(|relative| dir.join(relative).canonicalize().ok())
        .collect())
}
