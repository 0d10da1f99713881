//! `k3sup-rs status`: shows the members, leader, quorum, certificates and nodes of a cluster.

mod watch;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::journal::now_unix_s;
use k3sup_rs_ops::status::{ensure_writable, overview};

use super::output::{self, Format};
use super::target::Target;
use crate::report;
use crate::report::cluster::StatusLayout;

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs status -i inventory.yaml
  k3sup-rs status -i inventory.yaml --watch   refresh every 2 seconds and show each host's load

Exits with 1 if the cluster has no quorum, no ready API server or an alarm, and with 4 if no server
responds.")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
    /// Also show the certificates, and the columns that do not fit into 80 characters
    #[arg(long, short, conflicts_with = "watch")]
    verbose: bool,
    /// Refresh continuously at this interval, 2 seconds by default
    #[arg(long, short, num_args = 0..=1, require_equals = true, default_missing_value = "2", value_name = "SECONDS", value_parser = crate::cli::options::seconds::<u64>)]
    watch: Option<u64>,
}

/// Queries the servers and prints the status. Fails if the cluster rejects
/// writes, so that scripts can detect it.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let context = args.target.context(args.output);
    if let Some(seconds) = args.watch {
        return watch::run(&context, args.output, seconds).await;
    }
    let overview = overview(&context).await?;
    match args.output {
        Format::Json => output::json(&report::overview::status_json(&overview))?,
        Format::Text => {
            let terminal_width = output::size().map(|(columns, _)| columns);
            let layout = StatusLayout { is_verbose: args.verbose, terminal_width };
            output::line(&report::cluster::full_status(&overview, now_unix_s(), layout))?;
        }
    }
    ensure_writable(&context, &overview.view)?;
    if overview.lacks_api() {
        let failure = Failure::new(ExitCode::Error, "no API server is ready");
        return Err(failure.hint(Remedy::run("doctor").which("looks for the cause")));
    }
    Ok(())
}
