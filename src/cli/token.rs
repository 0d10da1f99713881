//! `k3sup-rs token`: shows, locates and rotates the cluster token.

use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::token::generate_password;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ops::{cluster_state, token};

use super::certificate::LocalNodeArgs;
use super::options::VerificationArgs;
use super::output::{self, Format};
use super::playbook::RunArgs;
use super::target::Target;

/// The maximum token length to read, in bytes.
const TOKEN_BYTES_MAX: u64 = 4096;

/// Subcommands of `token`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print the token that servers join with; it gives full control of the cluster
    Show(Show),
    /// Replace the cluster token and invalidate the old one
    Rotate(Box<Rotate>),
}

/// Arguments of `token rotate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs token rotate -i inventory.yaml                         generate a new token
  k3sup-rs token rotate -i inventory.yaml --new-token-file FILE   use the token in FILE
  k3sup-rs token rotate --data-dir /var/lib/k3sup < FILE          rotate through the local node

The servers switch to the new token one at a time, and the token files on servers, agents and this
machine are updated. Built-in nodes are not restarted. K3s requires a restart: one server at a time
with health checks, then the agents. If the inventory contains the token, change it there first. If
the command is interrupted, run it again.

Keep the old token with the snapshots that were taken while it was in use. This machine stores it
next to the new one.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Rotate {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    /// File containing the new token [default: generate one]
    #[arg(long, value_name = "FILE")]
    new_token_file: Option<PathBuf>,
    /// Local node options
    #[command(flatten)]
    node: LocalNodeArgs,
    #[command(flatten)]
    verification: VerificationArgs,
}

/// Arguments of `token show`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs token show -i inventory.yaml
  k3sup-rs token show -i inventory.yaml --path   print the path of this machine's copy")]
pub(crate) struct Show {
    /// Cluster options
    #[command(flatten)]
    target: Target,
    /// Print only the path of the token's copy on this machine
    #[arg(long)]
    path: bool,
}

/// Runs a token command.
pub(crate) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Show(args) => show(&args).await,
        Command::Rotate(args) => rotate(*args).await,
    }
}

async fn rotate(args: Rotate) -> Result<(), Failure> {
    let new_token = args.new_token_file.as_deref().map(token::read_password).transpose()?;
    if let Some(node) = args.node.select(&args.run)? {
        node.rotate_token(&new_token.map_or_else(piped_or_generated, Ok)?).await?;
        return output::advice(
            args.run.output,
            "Token rotated, restart nodes that have yet to join with the new token",
        );
    }
    let rotation = token::rotate(&args.run.context_with(&[&args.verification]), new_token).await?;
    if args.run.check {
        return Ok(());
    }
    if let Some(old) = rotation.old_token_file {
        output::advice(args.run.output, &format!("\nThe old token is kept in {}.", old.display()))?;
    }
    output::advice(
        args.run.output,
        &format!(
            "Token rotated. To print the new token: k3sup-rs token show -i {0}\n\
         Existing snapshots need the old token, so save a new one: k3sup-rs snapshot save -i {0}",
            args.run.quoted_inventories()
        ),
    )
}

/// Reads the new token from standard input, or generates one if nothing is piped in.
fn piped_or_generated() -> Result<Secret, Failure> {
    let token_error = |reason: String| {
        Failure::new(ExitCode::BadInput, format!("cannot get the new token: {reason}"))
    };
    let mut text = String::new();
    if !std::io::stdin().is_terminal() {
        let read = std::io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text);
        read.map_err(|error| token_error(error.to_string()))?;
    }
    let text = zeroize::Zeroizing::new(text);
    match text.trim_prefix('\u{feff}').trim() {
        "" => generate_password().map_err(|error| token_error(error.to_string())),
        token => Ok(Secret::new(token)),
    }
}

async fn show(args: &Show) -> Result<(), Failure> {
    let context = args.target.context(Format::Text);
    let inventory = context.inventory()?;
    let token = token::current(&context, &inventory).await;
    if !args.path {
        return output::line(token?.text().expose());
    }
    if let Err(failure) = token {
        output::error(&format!("warning: {}", failure.message));
    }
    output::line(&cluster_state::token_file(&inventory.cluster_name)?.display().to_string())
}
