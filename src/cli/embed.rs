//! Support for other programs that run operations through [`crate::ops`].

use clap::CommandFactory as _;

use super::Cli;

/// Runs the `k3sup-rs` command line if the first argument is one of its commands or `--version`, and
/// returns its exit code. Returns `None` for any other arguments.
///
/// Operations copy the running program to the hosts and start it there as the executor and as the
/// built-in node. A program that runs operations must therefore call this first in its `main`.
pub fn run_if_invoked() -> Option<u8> {
    let first = std::env::args_os().nth(1)?;
    let is_invoked = first == "--version" || Cli::command().find_subcommand(&first).is_some();
    is_invoked.then(super::run_command_line)
}
