//! `k3sup-rs replace NODE`: replaces a failed or damaged node with a fresh one.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::Preflight;
use k3sup_rs_ops::membership::{ReplaceRequest, Replacement, replace};

use super::options::{
    DrainArgs, ReviewArgs, SafetySnapshotArgs, StrandedDataArgs, VerificationArgs,
};
use super::playbook::RunArgs;
use super::remove::{REJOIN_WARNING, print_inventory_edit};

/// Arguments of `replace`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs replace server2 -i inventory.yaml                    same host, with fresh data
  k3sup-rs replace server2 -i inventory.yaml --with 10.0.0.12   same name, on a new host
  k3sup-rs replace server2 -i inventory.yaml --with server4     another host in the inventory

The old member and node are removed, and any reachable data is moved aside, not deleted. The new
node joins as a learner and is then promoted to a voter. If the replacement is another host and the
old node still works, the new node joins first. The load balancers and the `server:` setting of the
other nodes are updated. The replacement is refused if it would break quorum. If the command is
interrupted, run it again.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Args {
    /// Node to replace
    pub(crate) node: String,
    /// New address of the node, or the name of another host in the inventory
    #[arg(long, value_name = "HOST")]
    pub(crate) with: Option<String>,
    /// Skip the preflight checks on the joining host
    #[arg(long)]
    pub(crate) skip_preflight: bool,
    /// Continue despite a failed preflight check (slow disk, clock skew, unreachable port)
    #[arg(long)]
    pub(crate) force: bool,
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

/// Replaces the node and prints what must change in the inventory.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let preflight = Preflight { skip: args.skip_preflight, force: args.force };
    let request = ReplaceRequest { node: args.node, with: args.with, preflight };
    let outcome = replace(
        &args.run.context_with(&[
            &args.review,
            &args.verification,
            &args.safety,
            &args.data,
            &args.drain,
        ]),
        &request,
    )
    .await?;
    let node = request.node;
    let (heading, advice) = match outcome.replacement {
        Replacement::SameHost => return Ok(()),
        Replacement::Address(address) => (
            format!("{node} is now at {address}. Update the inventory:"),
            format!(
                "set `ansible_host: {address}` for this host, in place of any `ansible_ssh_host`"
            ),
        ),
        Replacement::Host(name) => (
            format!("{name} has replaced {node}. Remove the old node from the inventory:"),
            REJOIN_WARNING.to_owned(),
        ),
    };
    print_inventory_edit(&args.run, &heading, &outcome.inventory_lines, &advice)
}
