//! `k3sup-rs reset`: returns hosts to their state before `up`.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::reset::reset;

use super::options::DrainForceArgs;
use super::playbook::{self, RunArgs};

/// Arguments of `reset`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs reset -i inventory.yaml                  reset the whole cluster and delete all its data
  k3sup-rs reset -i inventory.yaml --limit agent2   reset one agent
  k3sup-rs reset -i inventory.yaml --check          show what would be removed

If the cluster remains, the nodes that are Ready are drained first; `-e drain=false` skips that.
Snapshots stay on the servers. The cluster's token and the client bundle stay on this machine.")]
pub(crate) struct Args {
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    /// Also erase hosts that belong to the cluster of this name
    #[arg(long, value_name = "NAME", value_parser = super::options::cluster_name)]
    from_cluster: Option<String>,
    /// Also delete the snapshots on the servers, which may be the last copy of the cluster
    #[arg(long)]
    delete_snapshots: bool,
    #[command(flatten)]
    drain: DrainForceArgs,
}

/// Asks for confirmation, then uninstalls the nodes.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.run.context_with(&[&args.drain]);
    context.options.from_cluster = args.from_cluster;
    context.options.delete_snapshots = args.delete_snapshots;
    reset(&context).await?;
    let message = "The hosts have been reset. To set them up again:";
    playbook::print_next_step(&args.run, message, "up")
}
