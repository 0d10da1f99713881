//! `k3sup-rs restart`: restarts every node, one server at a time, without an outage.

use k3sup_rs_core::error::Failure;

use super::playbook::{self, RunArgs};
use crate::ops::maintenance::restart;

/// Arguments of `restart`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs restart                 restart all nodes, the leader last
  k3sup-rs restart --check         show the order
  k3sup-rs restart agents          restart only the agents
  k3sup-rs restart server2 agent1  restart two nodes

A server is stopped only if the cluster is safe without it: enough other voters are caught up, and
no member is joining. The server transfers leadership first, and the next one waits until it is
voting again and has caught up.")]
#[command(arg = crate::cli::playbook::keep_changes())]
#[command(arg = playbook::hosts("Hosts or groups to restart, as with --limit [default: all]"))]
pub struct Args {
    /// Run options
    #[command(flatten)]
    pub run: RunArgs,
}

/// Asks for confirmation, then restarts the nodes.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    args.run.limit_to_operands();
    restart(&args.run.context()).await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
