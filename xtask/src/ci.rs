//! The CI pipeline.
//!
//! On two cores CI is limited by CPU time. The pipeline therefore runs work that waits (downloads)
//! concurrently with work that computes, and compiles the workspace only twice: once for Clippy
//! and the tests, and once with optimisation, for the packages and the test clusters. The checks of
//! what is published, the doc comments and the crate archives, have their own job in the workflow.

use std::path::Path;

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::process::{self, Job, step};
use crate::test::Selection;
use crate::{book, check, dist, lint, test, tools, workspace};

/// Runs every check, and all but the longest tests.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    ensure!(process::is_root(sh)?, "CI needs root, to install packages and to boot test hosts");
    sh.set_var("CARGO_TARGET_DIR", workspace::target_dir(sh, "")?);
    if sh.var_os("CARGO_INCREMENTAL").is_none() {
        sh.set_var("CARGO_INCREMENTAL", "0");
    }
    step("formatting", || check::formatting(sh))?;

    // These steps run before the jobs, with which they would compete for the package managers.
    step("workflows and scripts", || lint::run(sh))?;
    step("manual", || book::run(sh))?;
    step("dependency policy", || check::dependencies(sh))?;
    step("packaging tools", || tools::packaging_tools(sh))?;
    let xtask = std::env::current_exe()?;
    let test_tools = Job::spawn(sh, "tools", cmd!(sh, "{xtask} tools").args(tools::for_ci()))?;
    // Another architecture would compile everything once more, so it has its own job in the workflow.
    let arch = std::env::consts::ARCH;
    // Its last crates use only one core, so it goes first, and the other builds fill the second.
    let packages = Job::spawn(sh, "dist", cmd!(sh, "nice -n -5 {xtask} dist --quick {arch}"))?;
    // This build uses the time in which the tests with pods wait for Kubernetes.
    let release = Job::spawn(sh, "release", cmd!(sh, "nice -n 19 {xtask} tools last-release"))?;

    // The tests run the program that is packaged. They read this variable when they are compiled.
    sh.set_var("K3SUP_TEST_PROGRAM", dist::quick_program(sh)?);
    step("build and Clippy", || build_with_clippy(sh, &["--lib", "--test=*"]))?;
    step("other targets", || build_with_clippy(sh, &["--all-targets"]))?;
    step("xtask", || check_xtask(sh))?;
    step("test tools", || test_tools.wait())?;
    step("packages", || packages.wait())?;

    let pods = test::with_pods(sh, Selection::WithoutLongTests)?;
    process::all_succeeded([
        step("tests on hosts with pods", || Ok(pods.run()?)),
        step("last release", || release.wait()),
        step("upgrade from the last release", || test::upgrade(sh)),
        step("installation methods", || dist::smoke_test::run(sh, false)),
        test::run_without_pods(sh, Selection::WithoutLongTests),
    ])
}

/// Builds `targets` with Clippy as the compiler of the workspace's crates.
///
/// `cargo clippy` would check all dependencies a second time. The wrapper stays set, because
/// `cargo test` would otherwise compile the workspace again.
fn build_with_clippy(sh: &Shell, targets: &[&str]) -> Result<()> {
    let sysroot = cmd!(sh, "rustc --print sysroot").read()?;
    sh.set_var("RUSTC_WORKSPACE_WRAPPER", Path::new(&sysroot).join("bin/clippy-driver"));
    // Building xtask here would replace the running executable.
    let build = cmd!(sh, "cargo build {targets...} --workspace --exclude xtask --locked");
    Ok(build.env("CARGO_BUILD_WARNINGS", "deny").run()?)
}

/// Lints and tests this crate, which the main build leaves out.
fn check_xtask(sh: &Shell) -> Result<()> {
    cmd!(sh, "cargo clippy --package xtask --all-targets --locked -- --deny warnings").run()?;
    Ok(cmd!(sh, "cargo test --package xtask --locked").run()?)
}
