//! `k3sup-rs restart`: restarts every node, one server at a time, without an outage.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::maintenance::restart;

use super::options::VerificationArgs;
use super::playbook::{self, RunArgs};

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
pub(crate) struct Args {
    /// Hosts or groups to restart, as with --limit [default: all]
    #[arg(value_name = "NODE", conflicts_with = "limit")]
    nodes: Vec<String>,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    verification: VerificationArgs,
}

/// Asks for confirmation, then restarts the nodes.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    args.run.limit_to(&args.nodes);
    restart(&args.run.context_with(&[&args.verification])).await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
