//! `k3sup-rs reset`: hosts become as they were before `up`.

use super::ask;
use super::playbook::{self, Purpose, RunArgs};
use crate::cluster::layout::Role;
use crate::error::Failure;
use crate::inventory::Host;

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
    let inventory = args.run.cluster()?;
    if !args.run.check {
        let which = args.run.limit.as_deref().map_or_else(
            || inventory.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
            |limit| format!("the hosts of `{limit}`"),
        );
        let question = format!(
            "Stop the nodes of cluster {} on {which} and remove ALL THEIR DATA?",
            inventory.cluster_name
        );
        ask::confirm(&question, args.run.yes)?;
    }
    // With all its nodes the cluster is meant to end: nothing is left whose quorum could be lost.
    let whole = args.run.limit.as_deref().is_none_or(|limit| {
        let chosen = inventory.select(limit).unwrap_or_default();
        let is_node = |host: &&Host| matches!(host.role, Some(Role::Server | Role::Agent));
        inventory.hosts.iter().filter(is_node).all(|node| chosen.contains(&node.name))
    });
    let purpose = Purpose::Reset { whole };
    let finished = playbook::run_on(&args.run, inventory, &mut None, "reset.yml", purpose).await?;
    playbook::ended(&finished.summary, args.run.check)?;
    let now = "The hosts are as they were before. To begin anew:";
    playbook::next(&args.run, now, "up")
}
