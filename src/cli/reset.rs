//! `k3sup-rs reset`: hosts become as they were before `up`.

use k3sup_rs_core::error::Failure;

use super::playbook::{self, RunArgs};
use crate::ops::reset::reset;

/// What to take down, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs reset -i inventory.yaml                  the whole cluster, with all its data
  k3sup-rs reset -i inventory.yaml --limit agent2   one agent
  k3sup-rs reset -i inventory.yaml --check          what would be removed

The cluster's token and the client bundle stay on this machine.")]
pub struct Args {
    /// How to run
    #[command(flatten)]
    pub run: RunArgs,
}

/// Asks, then removes.
pub async fn run(args: Args) -> Result<(), Failure> {
    reset(&args.run.context()).await?;
    let now = "The hosts are as they were before. To begin anew:";
    playbook::next(&args.run, now, "up")
}
