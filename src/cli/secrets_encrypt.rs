//! `k3sup-rs secrets-encrypt`: shows and enables encryption at rest for a cluster's Secrets,
//! and rotates the keys.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::node::supervisor::rotation::CaRolloverStage;
use k3sup_rs_ops::local_node::LocalNode;
use k3sup_rs_ops::secrets_encrypt;

use super::options::{SafetySnapshotArgs, VerificationArgs};
use super::output::{self, Format};
use super::playbook::RunArgs;
use super::target::Target;
use crate::report;

/// Subcommands of `secrets-encrypt`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show whether Secrets are encrypted and whether all servers have the same keys
    Status(Status),
    /// Enable encryption on a running cluster and encrypt its Secrets
    Enable(Change),
    /// Generate a new key and re-encrypt all Secrets with it
    RotateKeys {
        #[command(flatten)]
        change: Change,
        #[command(flatten)]
        safety: SafetySnapshotArgs,
    },
}

/// Arguments of `secrets-encrypt status`.
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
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
  k3sup-rs secrets-encrypt enable                K3s: needs `secrets-encryption: true` in `config`
  k3sup-rs secrets-encrypt rotate-keys
  k3sup-rs secrets-encrypt rotate-keys --check   show what would be done

K3s servers restart one at a time, each only when the cluster is safe without it. Built-in servers
restart only their Kubernetes programs, and only for `rotate-keys`. If the command is interrupted,
run it again. `enable` also compacts and defragments the store. Earlier snapshots and old logs of
the store still contain Secrets in plain text. See docs/operations/secrets.md.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Change {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    /// Take this step on the local built-in node
    #[arg(long, value_enum, hide = true)]
    stage: Option<LocalStage>,
    /// Data directory of the local node
    #[arg(long, hide = true, requires = "stage")]
    data_dir: Option<PathBuf>,
    /// Address of the local node
    #[arg(long, hide = true, requires = "stage")]
    server: Option<String>,
    #[command(flatten)]
    verification: VerificationArgs,
}

/// A step that the playbooks take on a server.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LocalStage {
    Add,
    Switch,
    Reencrypt,
    Drop,
}

/// Runs a `secrets-encrypt` subcommand.
pub(crate) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(&args).await,
        Command::Enable(args @ Change { stage: Some(stage), .. })
        | Command::RotateKeys { change: args @ Change { stage: Some(stage), .. }, .. } => {
            run_locally(args, stage).await
        }
        Command::Enable(args) => {
            secrets_encrypt::enable(&args.run.context_with(&[&args.verification])).await
        }
        Command::RotateKeys { change, safety } => {
            secrets_encrypt::rotate_keys(&change.run.context_with(&[&change.verification, &safety]))
                .await
        }
    }
}

async fn run_locally(args: Change, stage: LocalStage) -> Result<(), Failure> {
    super::certificate::refuse_cluster_options(&args.run)?;
    let node = LocalNode { data_dir: args.data_dir, server: args.server };
    match stage {
        LocalStage::Add => node.rotate_encryption_key(CaRolloverStage::Trust).await,
        LocalStage::Switch => node.rotate_encryption_key(CaRolloverStage::Sign).await,
        LocalStage::Reencrypt => node.reencrypt_secrets().await,
        LocalStage::Drop => node.rotate_encryption_key(CaRolloverStage::Drop).await,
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
