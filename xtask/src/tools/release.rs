//! Builds the last release from the repository's history, for the tests that upgrade from it.

use std::path::PathBuf;

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use crate::process::CmdExt;
use crate::workspace::{self, PRODUCT};

/// The commit of the release whose clusters and data every later build must accept.
const COMMIT: &str = "d91cf3000f0e52406e78c0c720d46318dd335b98";

/// Returns the release's program. It is not optimised, which would triple the time of the build.
pub(crate) fn install(sh: &Shell) -> Result<PathBuf> {
    let dir = workspace::target_dir(sh, "last-release")?;
    let (program, stamp) = (dir.join(PRODUCT), dir.join("commit"));
    if sh.read_file(&stamp).is_ok_and(|built| built == COMMIT) {
        return Ok(program);
    }
    // Below `target/`, Cargo would also read the configuration of this checkout.
    let temp = sh.create_temp_dir()?;
    let (sources, archive) = (temp.path(), temp.path().join("sources.tar"));
    cmd!(sh, "git archive --output {archive} {COMMIT}")
        .run_to_stderr()
        .context("the history lacks the last release; run `git fetch --unshallow`")?;
    {
        let _in_sources = sh.push_dir(sources);
        cmd!(sh, "tar --extract --file {archive}").run_to_stderr()?;
        cmd!(sh, "cargo build --quiet --locked --bin {PRODUCT} --target-dir target")
            .env_remove("RUSTC_WORKSPACE_WRAPPER")
            .env_remove("CARGO_BUILD_WARNINGS")
            .run_to_stderr()?;
    }
    sh.copy_file(sources.join("target/debug").join(PRODUCT), &program)?;
    sh.write_file(stamp, COMMIT)?;
    Ok(program)
}
