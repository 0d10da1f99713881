//! `k3sup-rs verify`: the failure drill.

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_ops::verify::{VerifyRequest, verify};

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::report;

/// Arguments of `verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs verify -i inventories/lab.yaml                 each server in turn, the leader last
  k3sup-rs verify -i inventories/lab.yaml --quorum-loss   check that no write succeeds or is lost
  k3sup-rs verify --check                                 show the order
  k3sup-rs verify --seconds 30                            make each failure last 30 seconds

If there are two or more load balancers, each is stopped too. The command asks for confirmation,
except in a lab: an inventory whose hosts all have `ansible_connection: lab` or the variable `lab:
true`.

The clients connect to port 2379 on the servers, through SSH if the hosts are behind a jump host.
With `distribution: k3s` they use the API server instead, and write to the k3sup-verify namespace.

Everything that was stopped is restarted, even after Ctrl-C or a failure. If the command is killed,
run it again or run `up`.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct Args {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    /// Instead of the other failures, stop enough servers at once to lose quorum
    #[arg(long)]
    quorum_loss: bool,
    /// Duration of each failure, in seconds
    #[arg(long, default_value_t = 5, value_name = "SECONDS", value_parser = drill_seconds)]
    seconds: u64,
}

fn drill_seconds(text: &str) -> Result<u64, &'static str> {
    let seconds = super::options::seconds(text)?;
    (1..=600).contains(&seconds).then_some(seconds).ok_or("expected 1 to 600 seconds")
}

/// Runs the drill and prints its verdict.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let request = VerifyRequest { quorum_loss: args.quorum_loss, seconds: args.seconds };
    let Some(outcome) = verify(&args.run.context(), request).await? else { return Ok(()) };
    let text = match args.run.output {
        // One line, like the playbook's events before it.
        Format::Json => serde_json::to_string(&outcome.verdict)
            .map_err(|error| Failure::new(ExitCode::Error, error.to_string()))?,
        Format::Text => report::verify::text(&outcome.verdict),
    };
    output::line(&text)?;
    outcome.into_result()
}
