//! Runs the tests that need a host with its own kernel.

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use crate::flags::Vm;
use crate::{install, process, tools};

/// Builds the images and runs the tests. The default program is optimised, because emulation is slow.
pub(crate) fn run(sh: &Shell, options: Vm) -> Result<()> {
    let Vm { containerd, only, program } = options;
    ensure!(process::is_root(sh)?, "the virtual machine's network needs root");
    let filter = format!("vm::{}", only.unwrap_or_default());
    let mut tests =
        cmd!(sh, "cargo test --locked --test hosts {filter} -- --ignored --test-threads=1");
    if let Some(dir) = containerd {
        ensure!(dir.join("containerd").is_file(), "{} has no containerd", dir.display());
        tests = tests.env("K3SUP_TEST_CONTAINERD", dir.canonicalize()?);
    } else {
        eprintln!("note: without --containerd, only Debian's containerd is tested");
        tests = tests.args(["--skip", "containerd_2"]);
    }
    let program = if let Some(path) = program {
        path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?
    } else {
        install::run(sh)?;
        install::program(sh)?
    };
    tools::install(sh, &["kubernetes".to_owned()])?;
    Ok(tests
        .env("K3SUP_TEST_HOSTS", tools::kubernetes::install_hosts(sh)?)
        .env("K3SUP_TEST_VM", tools::vm_image::install(sh)?)
        .env("K3SUP_TEST_VM_PROGRAM", program)
        .run()?)
}
