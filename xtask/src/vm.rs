//! Runs the tests that need a host with its own kernel.

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

use crate::flags::Vm;
use crate::{install, process, tools};

/// Builds the images and runs the tests. The default program is optimised, because emulation is slow.
pub(crate) fn run(sh: &Shell, options: Vm) -> Result<()> {
    let Vm { containerd, k3s, only, program } = options;
    ensure!(process::is_root(sh)?, "the virtual machine's network needs root");
    // The image of K3s's hosts does not suit the built-in node.
    let filters: Vec<String> = match only {
        Some(only) => vec![format!("vm::{only}")],
        None if k3s.is_some() => {
            ["clock", "selinux"].map(|it| format!("vm::{it}::manual_k3s")).into()
        }
        None => vec!["vm::".to_owned()],
    };
    let mut tests =
        cmd!(sh, "cargo test --locked --test hosts -- --ignored --test-threads=1 {filters...}");
    if let Some(dir) = containerd {
        ensure!(dir.join("containerd").is_file(), "{} has no containerd", dir.display());
        tests = tests.env("K3SUP_TEST_CONTAINERD", dir.canonicalize()?);
    } else {
        eprintln!("note: without --containerd, only Debian's containerd is tested");
        tests = tests.args(["--skip", "containerd_2"]);
    }
    let hosts = if let Some(binary) = k3s {
        tests = tests.env("K3SUP_TEST_K3S", crate::k3s::release(sh, &binary)?);
        crate::k3s::host_image(sh)?
    } else {
        tests = tests.args(["--skip", "manual_k3s"]);
        tools::kubernetes::install_hosts(sh)?
    };
    let program = if let Some(path) = program {
        path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?
    } else {
        install::run(sh)?;
        install::program(sh)?
    };
    tools::install(sh, &["kubernetes".to_owned()])?;
    Ok(tests
        .env("K3SUP_TEST_HOSTS", hosts)
        .env("K3SUP_TEST_VM", tools::vm_image::install(sh)?)
        .env("K3SUP_TEST_VM_PROGRAM", program)
        .run()?)
}
