//! Development tasks, run as `cargo xtask <command>`. CONTRIBUTING.md describes their use.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line tool")]
#![expect(clippy::indexing_slicing, reason = "indexing a JSON value yields null for a missing key")]

mod book;
mod chaos;
mod check;
mod ci;
mod compile;
mod crates;
mod cross;
mod dist;
mod flags;
mod install;
mod k3s;
mod lint;
mod process;
mod schemas;
mod test;
mod tools;
mod try_k3s;
mod vm;
mod workspace;

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use crate::compile::Compilation;
use crate::dist::Binaries;
use crate::flags::{Xtask, XtaskCmd};

fn main() -> ExitCode {
    match restart_without_package_variables().and_then(|()| run(Xtask::from_env_or_exit())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(flags: Xtask) -> Result<()> {
    let sh = &workspace::shell()?;
    match flags.subcommand {
        XtaskCmd::Check(_) => check::run(sh),
        XtaskCmd::Lint(_) => lint::run(sh),
        XtaskCmd::Book(_) => book::run(sh),
        XtaskCmd::Test(args) => test::install_tools_and_run(sh, args.soak),
        XtaskCmd::TestUpgrade(_) => test::upgrade(sh),
        XtaskCmd::Chaos(options) => chaos::run(sh, options),
        XtaskCmd::K3s(options) => k3s::run(sh, options),
        XtaskCmd::Vm(options) => vm::run(sh, options),
        XtaskCmd::Ci(_) => ci::run(sh),
        XtaskCmd::Doc(_) => check::documentation(sh),
        XtaskCmd::Deny(_) => check::dependencies(sh),
        XtaskCmd::Tools(args) => tools::install(sh, &args.name),
        XtaskCmd::HostImage(args) => tools::host_image::install(sh, &args.name, &args.package)
            .map(|image| println!("{}", image.display())),
        XtaskCmd::Install(_) => install::run(sh),
        XtaskCmd::Dist(args) => match &args.bin_dir {
            Some(dir) => dist::build_into(sh, &args.arch, args.quick, dir),
            None => dist::run(sh, &args.arch, args.quick),
        },
        XtaskCmd::Release(args) => dist::release::run(sh, &args.tag, &args.url),
        XtaskCmd::DistCheck(args) => {
            dist::binary_check::run(sh, &Binaries::select(sh, &args.arch)?, false)
        }
        XtaskCmd::Package(args) => {
            dist::package(sh, &Binaries::select(sh, &args.arch)?, args.quick)
        }
        XtaskCmd::TryPackages(args) => dist::smoke_test::run(sh, args.cargo_install),
        XtaskCmd::TryK3s(options) => try_k3s::run(sh, options),
        XtaskCmd::Crates(_) => crates::check(sh, &Compilation::check_libraries(sh)?),
        XtaskCmd::Schemas(args) => schemas::generate(sh, &args.api, &args.apimachinery),
        XtaskCmd::Cross(args) => cross::run(sh, &args.target, &args.args),
    }
}

/// Restarts this process without the variables with which `cargo run` describes the xtask package.
///
/// The build script of `ring` watches them. If a nested Cargo inherited them, it would recompile
/// `ring` and all its dependents after every plain `cargo build`, and vice versa.
fn restart_without_package_variables() -> Result<()> {
    let inherited: Vec<_> = env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        .collect();
    if inherited.is_empty() {
        return Ok(());
    }
    let mut command = Command::new(env::current_exe()?);
    for name in inherited {
        command.env_remove(name);
    }
    Err(command.args(env::args_os().skip(1)).exec()).context("cannot restart xtask")
}
