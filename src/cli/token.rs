//! `k3sup-rs token`: the cluster's token, where it is kept, and a new one.

use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::token::generate_password;
use k3sup_rs_core::secret::Secret;

use super::certificate::Here;
use super::output::{self, Format};
use super::playbook::RunArgs;
use super::target::Target;
use crate::ops::{cluster_state, token};

/// Longest token that is read, in bytes.
const TOKEN_BYTES_MAX: u64 = 4096;

/// What to do with the token.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print the token that servers and agents join with
    Show(Show),
    /// Give the cluster a new token; the old one is worth nothing afterwards
    Rotate(Box<Rotate>),
}

/// How to replace it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs token rotate -i inventory.yaml                          a new token is made
  k3sup-rs token rotate -i inventory.yaml --new-token-file FILE    this one
  k3sup-rs token rotate --data-dir /var/lib/k3sup < FILE           on a host: through its own node

The servers take it one after another; token files of servers, agents and this machine follow. No node is restarted, but those of
K3s, which it wants: one server at a time behind health gates, then the agents. When the inventory itself has the token, change it
there first, then run this. Killed at any point: run it again.
Keep the old token with the snapshots that were taken with it: this machine does, beside the new one.")]
pub struct Rotate {
    /// How to run
    #[command(flatten)]
    run: RunArgs,
    /// File with the new token [default: a token is made]
    #[arg(long, value_name = "FILE")]
    new_token_file: Option<PathBuf>,
    /// This host's node
    #[command(flatten)]
    node: Here,
}

/// Which cluster's.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs token show -i inventory.yaml
  k3sup-rs token show -i inventory.yaml --path   where it is kept; keep a copy with your backups")]
pub struct Show {
    /// Which cluster
    #[command(flatten)]
    target: Target,
    /// Only say where it is kept
    #[arg(long)]
    path: bool,
}

/// Runs a token command.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Show(args) => show(&args),
        Command::Rotate(args) => rotate(*args).await,
    }
}

async fn rotate(args: Rotate) -> Result<(), Failure> {
    let given = args.new_token_file.as_deref().map(token::read_password).transpose()?;
    let node = args.node.local();
    if node.is_selected(&args.run.inventory) {
        node.rotate_token(&given.map_or_else(piped_or_generated, Ok)?).await?;
        return output::line(
            "Token rotated, restart nodes that have yet to join with the new token",
        );
    }
    let rotation = token::rotate(&args.run.context(), given).await?;
    if args.run.check {
        return Ok(());
    }
    if let Some(old) = rotation.old_token_file {
        output::line(&format!("\nThe old token is kept in {}.", old.display()))?;
    }
    output::line(&format!("Token rotated: k3sup-rs token show -i {}", args.run.inventory.display()))
}

/// Reads the new token from standard input, or generates one if nothing is piped in.
fn piped_or_generated() -> Result<Secret, Failure> {
    let wrong = |why: String| Failure::new(ExitCode::BadInput, format!("the new token: {why}"));
    let mut text = String::new();
    if !std::io::stdin().is_terminal() {
        let read = std::io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text);
        read.map_err(|error| wrong(error.to_string()))?;
    }
    let text = zeroize::Zeroizing::new(text);
    match text.trim() {
        "" => generate_password().map_err(|error| wrong(error.to_string())),
        token => Ok(Secret::new(token)),
    }
}

fn show(args: &Show) -> Result<(), Failure> {
    let context = args.target.context(Format::Text);
    if args.path {
        let path = cluster_state::token_file(&context.inventory()?.cluster_name)?;
        return output::line(&path.display().to_string());
    }
    output::line(token::show(&context)?.text().expose())
}
