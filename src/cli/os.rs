//! `k3sup-rs os upgrade`: upgrades packages and kernels, one host at a time, without an outage.

use k3sup_rs_core::error::Failure;

use super::options::DrainArgs;
use super::playbook::{self, RunArgs};
use crate::ops::maintenance::{OsUpgradeRequest, upgrade_os};

/// Subcommands of `os`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Upgrade packages and kernels, one host at a time, and reboot those that need it
    Upgrade(Upgrade),
}

/// Arguments of `os upgrade`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs os upgrade --check       show which hosts have upgrades
  k3sup-rs os upgrade               upgrade one host at a time, rebooting if needed
  k3sup-rs os upgrade --no-reboot   reboot later with `k3sup-rs reboot`

Supports apt, dnf and apk. Hosts that are up to date are skipped. The run stops at the first host
that does not come back.")]
#[command(arg = crate::cli::playbook::keep_changes())]
pub struct Upgrade {
    /// Do not reboot any host
    #[arg(long)]
    no_reboot: bool,
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

/// Asks for confirmation, then upgrades the hosts.
pub async fn run(command: Command) -> Result<(), Failure> {
    let Command::Upgrade(args) = command;
    upgrade_os(
        &args.drain.apply(&args.run.context()),
        OsUpgradeRequest { no_reboot: args.no_reboot },
    )
    .await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
