//! Runs the tests that need a host with its own kernel.

use std::path::Path;

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::{install, process, tools};

/// Builds the images and an optimised program, because emulation is slow, and runs the tests.
pub(crate) fn run(sh: &Shell, containerd: Option<&Path>) -> Result<()> {
    ensure!(process::is_root(sh)?, "the virtual machine's network needs root");
    let mut tests = cmd!(sh, "cargo test --locked --test hosts vm:: -- --ignored --test-threads=1");
    if let Some(dir) = containerd {
        ensure!(dir.join("containerd").is_file(), "{} has no containerd", dir.display());
        tests = tests.env("K3SUP_TEST_CONTAINERD", dir.canonicalize()?);
    } else {
        eprintln!("note: without --containerd, only Debian's containerd is tested");
        tests = tests.args(["--skip", "containerd_2"]);
    }
    tools::install(sh, &["kubernetes".to_owned()])?;
    install::run(sh)?;
    Ok(tests
        .env("K3SUP_TEST_HOSTS", tools::kubernetes::install_hosts(sh)?)
        .env("K3SUP_TEST_VM", tools::vm_image::install(sh)?)
        .env("K3SUP_TEST_PROGRAM", install::program(sh)?)
        .run()?)
}
