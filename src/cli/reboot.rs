//! `k3sup-rs reboot`: reboots the hosts that need it, one at a time, without an outage.

use k3sup_rs_core::error::Failure;

use super::playbook::{self, RunArgs};
use crate::ops::maintenance::{RebootRequest, reboot};

/// Arguments of `reboot`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs reboot -i inventory.yaml --check          which hosts need it
  k3sup-rs reboot -i inventory.yaml                  those, one after another
  k3sup-rs reboot -i inventory.yaml --all --limit server2

A host needs it when the system says so (`/run/reboot-required`, `needs-restarting`) or a newer kernel is installed.
A server goes only when the others are enough without it, and the next one waits until it votes again.")]
pub struct Args {
    /// Also reboot hosts that do not need it
    #[arg(long)]
    all: bool,
    /// Run options
    #[command(flatten)]
    run: RunArgs,
}

/// Asks for confirmation, then reboots the hosts.
pub async fn run(args: Args) -> Result<(), Failure> {
    reboot(&args.run.context(), RebootRequest { all: args.all }).await?;
    playbook::next(&args.run, "The nodes are up. To check them:", "status")
}
