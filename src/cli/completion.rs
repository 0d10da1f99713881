//! `k3sup-rs completion SHELL` and the manual pages.

use std::path::PathBuf;

use clap::CommandFactory;
use clap_complete::Shell;
use k3sup_rs_core::error::{ExitCode, Failure};

use super::{Cli, output};

/// Arguments of `completion`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  k3sup-rs completion bash > /etc/bash_completion.d/k3sup-rs")]
pub(crate) struct Args {
    /// Shell to generate completions for
    pub(crate) shell: Shell,
}

/// Arguments of `man`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs man | man -l -
  k3sup-rs man ~/.local/share/man/man1    then: man k3sup-rs-up")]
pub(crate) struct ManArgs {
    /// Write a page for each command into this directory
    pub(crate) directory: Option<PathBuf>,
}

/// Prints the completion script.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "k3sup-rs", &mut script);
    output::write_all(&script)
}

/// Prints one manual page with a section per command, or writes one page per command
/// (`k3sup-rs-snapshot-save.1`) for packaging.
pub(crate) fn man(args: &ManArgs) -> Result<(), Failure> {
    if let Some(directory) = &args.directory {
        let create_result = std::fs::create_dir_all(directory);
        return create_result
            .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
            .map_err(|error| {
                Failure::new(ExitCode::Error, format!("{}: {error}", directory.display()))
            });
    }
    let mut page = Vec::new();
    let command = Cli::command();
    render(&command, &mut page)?;
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        render(sub, &mut page)?;
    }
    output::write_all(&page)
}

fn render(command: &clap::Command, page: &mut Vec<u8>) -> Result<(), Failure> {
    clap_mangen::Man::new(command.clone()).render(page).map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot render the manual page: {error}"))
    })
}
