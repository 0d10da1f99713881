//! `k3sup-rs doctor`: diagnoses a running cluster and suggests likely causes and fixes.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Severity;
use k3sup_rs_ops::preflight::{TOTAL_LOSS, doctor};

use super::output::{self, Format};
use super::preflight::json;
use super::target::Target;
use crate::report;
use crate::report::style::Style;

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs doctor -i inventory.yaml                 show problems and suggested fixes
  k3sup-rs doctor -i inventory.yaml --all           also show the checks that passed
  k3sup-rs doctor -i inventory.yaml --output json   machine-readable output

Runs all `preflight` checks, then checks each node's service and files, the store, the load
balancers and Kubernetes. Causes come before their symptoms: follow the first finding's advice,
and run `doctor` again. Whatever could not be checked is listed at the end.

Exits with 1 if there is a bad finding, and with 0 otherwise, even if there are warnings. To hide a
warning that you accept, add the name of its check to `doctor_acknowledged` in the inventory.")]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Limit to hosts matching a pattern, such as `agents`, `server1,server2` or `all:!agent3`
    #[arg(long, short)]
    limit: Option<String>,
    /// Also show the checks that passed
    #[arg(long, short)]
    all: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Runs the checks and prints the findings. `doctor` has no `--force`, so `json` is called with
/// `force` set to `false`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    context.options.limit = args.limit;
    let findings = doctor(&context).await?;
    match args.output {
        Format::Json => json(&findings, false)?,
        Format::Text => {
            if args.all {
                output::line(&format!("{}\n", report::checks::lines(&findings)))?;
            }
            let style = Style { colour: output::supports_colour(&std::io::stdout()) };
            output::line(&report::checks::diagnosis(&findings, style))?;
            if let Some(summary) = findings.iter().find(|it| it.value == TOTAL_LOSS) {
                output::line(&summary.message)?;
            }
        }
    }
    if findings.iter().all(|finding| finding.severity < Severity::Bad) {
        return Ok(());
    }
    let bad = report::checks::shown_count(&findings, Severity::Bad);
    let message = format!("{}: see above", report::checks::count(bad, "bad finding"));
    Err(Failure::new(ExitCode::Error, message))
}
