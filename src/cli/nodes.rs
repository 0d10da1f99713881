//! `k3sup-rs nodes`: lists the nodes of a cluster, like `kubectl get nodes`.

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::{journal, status};

use super::output::{self, Format};
use super::target::Target;
use crate::report;

/// Arguments of `nodes`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  k3sup-rs nodes -i inventory.yaml\n  k3sup-rs nodes -i inventory.yaml --wide"
)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Also show addresses, operating system and kernel
    #[arg(long, short)]
    wide: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Queries the servers and prints the node list.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let context = args.target.context(args.output);
    let overview = status::node_overview(&context, &context.inventory()?).await?;
    for problem in &overview.problems {
        output::error(&format!("warning: {problem}"));
    }
    match args.output {
        Format::Json => output::json(&report::overview::nodes_json(&overview)),
        Format::Text => {
            output::line(&report::cluster::node_table(&overview, journal::now_unix_s(), args.wide))
        }
    }
}
