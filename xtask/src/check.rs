//! Static checks: formatting, Clippy, doc comments, and the dependency policy of `deny.toml`.

use anyhow::Result;
use xshell::{Shell, cmd};

use crate::compile::ALL_TARGETS;
use crate::tools;

/// Runs rustfmt and Clippy on all code.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    formatting(sh)?;
    for targets in ALL_TARGETS {
        cmd!(sh, "cargo clippy --workspace {targets} --locked -- --deny warnings").run()?;
    }
    Ok(())
}

/// Fails if rustfmt would change a file.
pub(crate) fn formatting(sh: &Shell) -> Result<()> {
    Ok(cmd!(sh, "cargo fmt --all --check").run()?)
}

/// Fails if rustdoc warns, as for a broken link.
pub(crate) fn documentation(sh: &Shell) -> Result<()> {
    let doc = cmd!(sh, "cargo doc --workspace --lib --no-deps --document-private-items --locked");
    Ok(doc.env("CARGO_BUILD_WARNINGS", "deny").env_remove("RUSTC_WORKSPACE_WRAPPER").run()?)
}

/// Checks banned crates, licences and sources.
///
/// Advisories are left out: a newly published one would fail CI for an unrelated change.
pub(crate) fn dependencies(sh: &Shell) -> Result<()> {
    let cargo_deny = tools::cargo_deny(sh)?;
    Ok(cmd!(sh, "{cargo_deny} --workspace --locked check bans licenses sources").run()?)
}
