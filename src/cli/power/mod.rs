//! `k3sup-rs stop` and `k3sup-rs start`: a planned outage of the whole cluster.

use clap::Arg;
use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::power::{self, StopRequest};

use super::playbook::{self, RunArgs};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs stop -i inventory.yaml                     stop the applications and all nodes
  k3sup-rs stop -i inventory.yaml --power-off --yes   also switch the hosts off, as for a UPS

A snapshot is saved first. The pods of applications end with their grace periods, then the agents
stop, and then the servers. Nothing is deleted from the hosts. The cluster returns by itself when
they boot, or with `start`. A host that cannot be reached does not keep the others running.")]
#[command(mut_args(hide_selection))]
pub(super) struct StopArgs {
    /// Switch the hosts off afterwards, including the load balancers
    #[arg(long)]
    power_off: bool,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs start -i inventory.yaml   start all nodes, and wait for the applications

Unlike `up`, this changes no file on the hosts, and cannot create a cluster.")]
#[command(mut_args(hide_selection))]
pub(super) struct StartArgs {
    #[command(flatten)]
    run: RunArgs,
}

/// Both commands act on the whole cluster.
fn hide_selection(option: Arg) -> Arg {
    let selects = ["limit", "tags", "skip_tags"].contains(&option.get_id().as_str());
    if selects { super::options::hide_refused(option) } else { option }
}

pub(super) async fn stop(args: StopArgs) -> Result<(), Failure> {
    let mut request = StopRequest::default();
    request.power_off = args.power_off;
    power::stop(&args.run.context(), request).await?;
    let message = if args.power_off {
        "The hosts are switching off. The cluster returns when they boot. Once they are up, this waits for it:"
    } else {
        "The cluster has stopped. It returns when the hosts boot, or with:"
    };
    playbook::print_next_step(&args.run, message, "start")
}

pub(super) async fn start(args: StartArgs) -> Result<(), Failure> {
    power::start(&args.run.context()).await?;
    playbook::print_next_step(&args.run, "To check the nodes:", "status")
}
