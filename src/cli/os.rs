//! `k3sup-rs os upgrade`: upgrades packages and kernels, one host at a time, without an outage.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::maintenance::{OsUpgradeRequest, upgrade_os};

use super::options::{DeadlineArgs, DrainArgs, VerificationArgs};
use super::playbook::{self, RunArgs};

/// Subcommands of `os`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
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
  k3sup-rs os upgrade --yes --deadline 05:30   leave the hosts that do not fit to the next night

Supports apt, dnf and apk. Hosts that are up to date are skipped. The run stops at the first host
that does not come back.")]
pub(crate) struct Upgrade {
    /// Do not reboot any host
    #[arg(long)]
    no_reboot: bool,
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    deadline: DeadlineArgs,
    #[command(flatten)]
    verification: VerificationArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

/// Asks for confirmation, then upgrades the hosts.
pub(crate) async fn run(command: Command) -> Result<(), Failure> {
    let Command::Upgrade(args) = command;
    upgrade_os(
        &args.run.context_with(&[&args.deadline, &args.verification, &args.drain]),
        OsUpgradeRequest { no_reboot: args.no_reboot },
    )
    .await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
