//! `k3sup-rs os upgrade`: packages and kernels of all hosts, one at a time, without an outage.

use k3sup_rs_core::error::Failure;

use super::playbook::{self, RunArgs};
use crate::ops::maintenance::{OsUpgradeRequest, upgrade_os};

/// What to do with the operating system.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Upgrade packages and kernels, one host at a time, and reboot those that need it
    Upgrade(Upgrade),
}

/// Which hosts, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs os upgrade -i inventory.yaml --check      which hosts have something to upgrade
  k3sup-rs os upgrade -i inventory.yaml              one after another, with reboots where they are needed
  k3sup-rs os upgrade -i inventory.yaml --no-reboot  `k3sup-rs reboot` does that later

With apt, dnf and apk. A host with nothing to do is left alone. The first one that does not come back ends it.")]
pub struct Upgrade {
    /// Reboot no host
    #[arg(long)]
    no_reboot: bool,
    /// How to run
    #[command(flatten)]
    run: RunArgs,
}

/// Asks, then upgrades.
pub async fn run(command: Command) -> Result<(), Failure> {
    let Command::Upgrade(args) = command;
    upgrade_os(&args.run.context(), OsUpgradeRequest { no_reboot: args.no_reboot }).await?;
    playbook::next(&args.run, "The nodes are up. To look at them:", "status")
}
