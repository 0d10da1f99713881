//! `k3sup-rs remove NODE`: permanently removes a node and all references to it from the cluster.

use k3sup_rs_ansible::inventory::Place;
use k3sup_rs_core::error::Failure;

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::membership::remove;

/// The warning that explains why a removed node must also leave the inventory.
pub(super) const REJOIN_WARNING: &str = "While the node is in the inventory, `k3sup-rs up` adds it back.";

/// Arguments of `remove`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs remove server3 -i inventory.yaml           the member, the node, its host's files
  k3sup-rs remove agent2 -i inventory.yaml --check    what would be done

The member and the node's record go, with them the claim on its name; the host, if it can be reached, is
cleared of the node and ALL ITS DATA; load balancers and `server:` of the others no longer name it. It is
refused when it would cost quorum. At the end it says which lines to take out of the inventory: as long
as the node is there, `up` brings it back.")]
pub struct Args {
    /// Node to remove
    pub node: String,
    /// Run options
    #[command(flatten)]
    pub run: RunArgs,
}

/// Asks for confirmation, then removes the node.
pub async fn run(args: Args) -> Result<(), Failure> {
    let lines = remove(&args.run.context(), &args.node).await?.inventory_lines;
    if lines.is_empty() {
        return Ok(());
    }
    let heading =
        format!("{} was removed from the cluster. Remove it from the inventory too:", args.node);
    print_inventory_edit(&args.run, &heading, &lines, REJOIN_WARNING)
}

/// Prints the lines of the inventory that the user must now change.
pub(super) fn print_inventory_edit(
    run: &RunArgs,
    heading: &str,
    lines: &[Place],
    advice: &str,
) -> Result<(), Failure> {
    if run.output != Format::Text || run.check {
        return Ok(());
    }
    let lines = lines.iter().map(|line| format!("\n  {}:{}: {}", line.file, line.line, line.text));
    output::line(&format!("\n{heading}{}\n{advice}", lines.collect::<Vec<_>>().concat()))
}
