//! `k3sup-rs reboot`: reboots the hosts that need it, one at a time, without an outage.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::maintenance::{RebootRequest, reboot};

use super::options::{DeadlineArgs, DrainArgs, VerificationArgs};
use super::playbook::{self, RunArgs};

/// Arguments of `reboot`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs reboot -i inventory.yaml --check   show which hosts need a reboot
  k3sup-rs reboot -i inventory.yaml           reboot those hosts, one at a time
  k3sup-rs reboot -i inventory.yaml server2   reboot this host, even if it does not need it

A host needs a reboot if the system says so (`/run/reboot-required`, `needs-restarting`) or a newer
kernel is installed. A server is rebooted only if the others keep quorum without it, and the next
one waits until it is voting again. Each node is drained first, and the next one waits until the
evicted pods are ready again. `--check` names the disruption budgets and pods that would block.")]
pub(crate) struct Args {
    /// Hosts or groups to reboot, as with --all and --limit
    #[arg(value_name = "NODE", conflicts_with = "limit")]
    nodes: Vec<String>,
    /// Also reboot hosts that do not need it
    #[arg(long)]
    all: bool,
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

/// Asks for confirmation, then reboots the hosts.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    let all = args.all || !args.nodes.is_empty();
    args.run.limit_to(&args.nodes);
    reboot(
        &args.run.context_with(&[&args.deadline, &args.verification, &args.drain]),
        RebootRequest { all },
    )
    .await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
