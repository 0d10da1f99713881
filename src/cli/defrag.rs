//! `k3sup-rs defrag`: frees the store's unused space and clears its NOSPACE alarm.

use std::time::Duration;

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::defrag::{Defrag, DefragRequest};

use super::output::{self, Format};
use super::target::Target;
use crate::report;

/// Arguments of `defrag`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs defrag -i inventory.yaml --check   show each member's size and quota
  k3sup-rs defrag -i inventory.yaml           repair a full store, or shrink a large one
  k3sup-rs defrag -i inventory.yaml --yes --output json

Compacts the store's history, defragments one member at a time with the leader last, and clears the
NOSPACE alarm. No key is deleted. This also works while K3s keeps crashing because the store is
full.

Exits with 1 if the live data alone fills the quota, and with 6 if the operation would be unsafe.")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Time to keep retrying each step while a member is unavailable
    #[arg(long, value_name = "SECONDS", value_parser = crate::cli::options::seconds::<u64>, default_value_t = 300)]
    timeout: u64,
    /// Continue even if a voting member is down
    #[arg(long)]
    force: bool,
    /// Only show the members and the planned steps, and exit with 7
    #[arg(long, short = 'C')]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Take the cluster lock even if another operator holds it
    #[arg(long)]
    break_lock: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Inspects the members, asks for confirmation, and repairs the store while holding the cluster
/// lock.
pub(super) async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    context.options.check = args.check;
    context.options.assume_yes = args.yes;
    context.options.break_lock = args.break_lock;
    let request = DefragRequest { timeout: Duration::from_secs(args.timeout), force: args.force };
    let defrag = Defrag::prepare(&context, request).await?;
    if args.output == Format::Text {
        output::line(&report::defrag::plan(&defrag.report()))?;
    }
    let outcome = defrag.run().await?;
    if args.output == Format::Json {
        output::json(&outcome.report)?;
    }
    outcome.result
}
