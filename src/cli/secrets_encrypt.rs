//! `k3sup-rs secrets-encrypt`: shows and enables encryption at rest for a K3s cluster's Secrets,
//! and rotates the keys.

use k3sup_rs_core::error::Failure;

use super::output::{self, Format};
use super::playbook::RunArgs;
use super::target::Target;
use crate::ops::secrets_encrypt;
use crate::report;

/// Subcommands of `secrets-encrypt`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show whether Secrets are encrypted and whether all servers have the same keys
    Status(Status),
    /// Enable encryption on a running cluster and encrypt its Secrets
    Enable(Change),
    /// Generate a new key and re-encrypt all Secrets with it
    RotateKeys(Change),
}

/// Arguments of `secrets-encrypt status`.
#[derive(Debug, clap::Args)]
pub struct Status {
    #[command(flatten)]
    target: Target,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Arguments of `secrets-encrypt enable` and `rotate-keys`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs secrets-encrypt enable -i inventory.yaml                set `secrets-encryption: true` in the servers' `config` first
  k3sup-rs secrets-encrypt rotate-keys -i inventory.yaml
  k3sup-rs secrets-encrypt rotate-keys -i inventory.yaml --check   show what would be done

Servers are restarted one at a time, each only when the cluster is safe without it. If the command
is interrupted, run it again. Earlier snapshots still contain the Secrets in their previous form.
See docs/operations/secrets.md.")]
pub struct Change {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
}

/// Runs a `secrets-encrypt` subcommand.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(&args).await,
        Command::Enable(args) => secrets_encrypt::enable(&args.run.context()).await,
        Command::RotateKeys(args) => secrets_encrypt::rotate_keys(&args.run.context()).await,
    }
}

async fn status(args: &Status) -> Result<(), Failure> {
    let state = secrets_encrypt::status(&args.target.context(args.output)).await?;
    match args.output {
        Format::Json => output::json(&state),
        Format::Text => {
            let inventories = args.target.context(args.output).options.quoted_inventories();
            output::line(&report::secrets_encrypt::text(&state, &inventories))
        }
    }
}
