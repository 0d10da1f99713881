//! Installs the working tree into `target/installed` the way users do: with `cargo install --git`.

use std::path::PathBuf;

use anyhow::Result;
use xshell::{Shell, cmd};

use crate::process::CmdExt;
use crate::workspace::{self, PRODUCT};

/// The commits made here are thrown away, and the user may have no identity configured.
const GIT_IDENTITY: [&str; 4] = ["-c", "user.name=ci", "-c", "user.email=ci@localhost"];

/// Returns the directory of the installed programs.
pub(crate) fn bin_dir(sh: &Shell) -> Result<PathBuf> {
    Ok(workspace::target_dir(sh, "installed")?.join("bin"))
}

/// Returns the path of the installed program.
pub(crate) fn program(sh: &Shell) -> Result<PathBuf> {
    Ok(bin_dir(sh)?.join(PRODUCT))
}

/// Installs the program, links the names `etcd` and `etcdctl` to it, and prints its path.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    // Without a target directory, `cargo install` would compile all dependencies every time.
    sh.set_var("CARGO_TARGET_DIR", workspace::target_dir(sh, "")?);
    let sources = snapshot_sources(sh)?;
    let root = workspace::target_dir(sh, "installed")?;
    // Cargo assumes that a Git checkout never changes, and would reuse our crates of an earlier run.
    cmd!(sh, "cargo clean --quiet --workspace --release").run_to_stderr()?;
    cmd!(sh, "cargo install --quiet --force --locked --root {root}")
        .args(["--git", &format!("file://{}", sources.display()), PRODUCT])
        .run_to_stderr()?;
    for name in ["etcd", "etcdctl"] {
        let link = bin_dir(sh)?.join(name);
        cmd!(sh, "ln -sf {PRODUCT} {link}").run_to_stderr()?;
    }
    println!("{}", program(sh)?.display());
    Ok(())
}

/// Copies the tracked files, with their uncommitted changes, into a new repository.
///
/// Cargo cannot install from the checkout itself if that is a shallow clone.
fn snapshot_sources(sh: &Shell) -> Result<PathBuf> {
    let sources = workspace::empty_target_dir(sh, "sources")?;
    let archive = sources.with_extension("tar");
    let stash = cmd!(sh, "git {GIT_IDENTITY...} stash create").read()?;
    let commit = if stash.is_empty() { "HEAD" } else { &stash };
    cmd!(sh, "git archive --output {archive} {commit}").run_to_stderr()?;
    cmd!(sh, "tar --extract --file {archive} --directory {sources}").run_to_stderr()?;
    sh.remove_path(archive)?;
    let _in_sources = sh.push_dir(&sources);
    cmd!(sh, "git init --quiet").run_to_stderr()?;
    cmd!(sh, "git add --all").run_to_stderr()?;
    cmd!(sh, "git {GIT_IDENTITY...} commit --quiet --message sources").run_to_stderr()?;
    Ok(sources)
}
