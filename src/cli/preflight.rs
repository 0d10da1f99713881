//! `k3sup-rs preflight`: checks all hosts before anything is changed on them.

use std::io::IsTerminal as _;

use k3sup_rs_cluster::checks::{Finding, exit_code};
use k3sup_rs_core::error::Failure;
use serde::Serialize;

use super::output::{self, Format};
use super::target::Target;
use crate::ops::preflight::{PreflightRequest, preflight};
use crate::report;
use crate::report::style::Style;

/// Arguments of `preflight`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs preflight -i inventory.yaml                  a table: hosts and checks
  k3sup-rs preflight -i inventory.yaml | grep fsync     a line for each host and check
  k3sup-rs preflight -i inventory.yaml --limit agent3   only this host, and what concerns all
  k3sup-rs preflight -i inventory.yaml --output json    for programs
  k3sup-rs preflight -i inventory.yaml --fix            mends what it can, then looks again

Looks and, without --fix, changes nothing that stays: a small file is written and removed to see how fast a
disk is, and ports are listened on for a moment so that the other hosts can try them. --fix turns the memory
control group of a Raspberry Pi on, without which K3s does not start, and restarts the machine.
docs/preflight.md has all checks with their thresholds. `up` does the same for hosts that have no data yet.

Ends with 0 when a cluster can come up, 2 when a host is not fit, 4 when one cannot be reached, 5 when
settings differ, 6 when it would be refused: see docs/exit-codes.md.")]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Limit to hosts matching a pattern, such as `agents`, `server1,server2` or `all:!agent3`
    #[arg(long, short)]
    limit: Option<String>,
    /// Succeed despite findings that `up --force` would override
    #[arg(long)]
    force: bool,
    /// Fix what can be fixed automatically, then check again; asks before rebooting a host
    #[arg(long)]
    fix: bool,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "fix")]
    yes: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t)]
    output: Format,
}

/// Runs the checks and prints the findings.
pub async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    context.options.limit = args.limit;
    context.options.assume_yes = args.yes;
    let findings = preflight(&context, PreflightRequest { fix: args.fix }).await?;
    match args.output {
        Format::Json => json(&findings, args.force)?,
        Format::Text => {
            let style = Style { colour: output::paints(&std::io::stdout()) };
            let text = if std::io::stdout().is_terminal() {
                report::checks::table(&findings, style)
            } else {
                report::checks::lines(&findings)
            };
            output::line(&text)?;
            let wrong = report::checks::wrong(&findings, style);
            if !wrong.is_empty() {
                output::line(&format!("\n{wrong}"))?;
            }
        }
    }
    let stopping: Vec<&Finding> =
        findings.iter().filter(|finding| finding.stops(args.force)).collect();
    if stopping.is_empty() {
        return Ok(());
    }
    let message = format!("{} would stop `up`", report::checks::count(stopping.len(), "finding"));
    let mut failure = Failure::new(exit_code(&stopping), message)
        .hint("nothing was changed on any host; fix the problems above and check again");
    if stopping.iter().all(|finding| finding.forceable) {
        failure = failure.hint("use `up --force` to continue anyway");
    }
    Err(failure)
}

/// The JSON output.
#[derive(Serialize)]
struct Report<'a> {
    /// Whether no finding would stop a run.
    ok: bool,
    findings: &'a [Finding],
}

/// Prints the findings as JSON.
pub(super) fn json(findings: &[Finding], force: bool) -> Result<(), Failure> {
    let ok = !findings.iter().any(|finding| finding.stops(force));
    output::json(&Report { ok, findings })
}
