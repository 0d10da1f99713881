//! `k3sup-rs remove NODE`: permanently removes nodes and all references to them from the cluster.

use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::HostMention;
use k3sup_rs_ops::membership::remove;

use super::options::{
    DrainArgs, ReviewArgs, SafetySnapshotArgs, StrandedDataArgs, VerificationArgs,
};
use super::output::{self, Format};
use super::playbook::RunArgs;

/// The warning that explains why a removed node must also leave the inventory.
pub(super) const REJOIN_WARNING: &str =
    "While the node is in the inventory, `k3sup-rs up` adds it back.";

/// Arguments of `remove`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs remove server3 -i inventory.yaml          remove the member, the node and its files
  k3sup-rs remove agent1 agent2 -i inventory.yaml    check both, ask once, and remove both
  k3sup-rs remove agent2 -i inventory.yaml --check   show what would be done

Removes the member and the node's record, which frees the node's name. If the host is reachable, the
node is uninstalled and its data is deleted, except for the files of its volumes. The removal is
refused if it would break quorum. It ends with `up` on the other hosts, which updates the load
balancers and the `server:` setting, and also applies any other changes in the inventory.

Afterwards, the command prints the lines to delete from the inventory. While the node is listed
there, `up` adds it back.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Args {
    /// Nodes to remove
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    review: ReviewArgs,
    #[command(flatten)]
    verification: VerificationArgs,
    #[command(flatten)]
    safety: SafetySnapshotArgs,
    #[command(flatten)]
    data: StrandedDataArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

/// Asks for confirmation, then removes the nodes.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let names: Vec<&str> = args.nodes.iter().map(String::as_str).collect();
    let context = args.run.context_with(&[
        &args.review,
        &args.verification,
        &args.safety,
        &args.data,
        &args.drain,
    ]);
    let lines = remove(&context, &names).await?.inventory_lines;
    if lines.is_empty() {
        return Ok(());
    }
    let (verb, pronoun, advice) = if names.len() == 1 {
        ("was", "it", REJOIN_WARNING)
    } else {
        ("were", "them", "While they are in the inventory, `k3sup-rs up` adds them back.")
    };
    let heading = format!(
        "{} {verb} removed from the cluster. Remove {pronoun} from the inventory too:",
        names.join(", ")
    );
    print_inventory_edit(&args.run, &heading, &lines, advice)
}

/// Prints the lines of the inventory that the user must now change.
pub(super) fn print_inventory_edit(
    run: &RunArgs,
    heading: &str,
    lines: &[HostMention],
    advice: &str,
) -> Result<(), Failure> {
    if run.output != Format::Text || run.check {
        return Ok(());
    }
    let lines = lines.iter().map(|line| format!("\n  {}:{}: {}", line.file, line.line, line.text));
    output::line(&format!("\n{heading}{}\n{advice}", lines.collect::<Vec<_>>().concat()))
}
