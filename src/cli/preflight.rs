//! `k3sup-rs preflight`: checks all hosts before anything is changed on them.

use std::io::IsTerminal as _;

use k3sup_rs_cluster::checks::Finding;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::{Problem, exit_code};
use k3sup_rs_ops::preflight::{PreflightRequest, preflight};
use serde::Serialize;

use super::output::{self, Format};
use super::target::Target;
use crate::report;
use crate::report::style::Style;

/// Arguments of `preflight`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs preflight -i inventory.yaml                  show a table of hosts and checks
  k3sup-rs preflight -i inventory.yaml | grep fsync     piped: one line per host and check
  k3sup-rs preflight -i inventory.yaml --limit agent3   one host, plus the cluster-wide checks
  k3sup-rs preflight -i inventory.yaml --output json    machine-readable output
  k3sup-rs preflight -i inventory.yaml --fix            apply automatic fixes, then check again

Without --fix, the checks make no lasting changes: they write and delete a small file to measure
disk speed, and briefly listen on ports so that the other hosts can probe them. --fix enables the
memory cgroup on a Raspberry Pi, and reboots it unless its node runs. docs/reference/preflight.md
lists all checks and their thresholds. `up` runs the same checks on hosts whose node is not ready.

Exits with 0 if a cluster can be created, 2 if a host fails a check, 4 if a host is unreachable, 5
if settings differ, and 6 if `up` would be refused as unsafe. See docs/reference/exit-codes.md.")]
pub(crate) struct Args {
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
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let mut context = args.target.context(args.output);
    context.options.limit = args.limit;
    context.options.assume_yes = args.yes;
    let findings = preflight(&context, PreflightRequest { fix: args.fix }).await?;
    match args.output {
        Format::Json => json(&findings, args.force)?,
        Format::Text => {
            let style = Style { colour: output::supports_colour(&std::io::stdout()) };
            let text = if std::io::stdout().is_terminal() {
                report::checks::table(&findings, style)
            } else {
                report::checks::lines(&findings)
            };
            output::line(&text)?;
            let problems = report::checks::problems(&findings, style);
            if !problems.is_empty() {
                output::line(&format!("\n{problems}"))?;
            }
        }
    }
    let problems = findings.iter().map(|finding| &finding.problem);
    let blocking: Vec<&Problem> = problems.filter(|problem| problem.stops(args.force)).collect();
    if blocking.is_empty() {
        return Ok(());
    }
    let message = format!("{} would stop `up`", report::checks::count(blocking.len(), "finding"));
    let mut failure = Failure::new(exit_code(blocking.iter().copied()), message)
        .hint("nothing was changed on any host; fix the problems above and check again");
    if blocking.iter().all(|problem| problem.is_forceable()) {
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

/// Prints the findings as JSON. With `force`, findings that `--force` overrides do not count
/// against `ok`.
pub(super) fn json(findings: &[Finding], force: bool) -> Result<(), Failure> {
    let ok = !findings.iter().any(|finding| finding.problem.stops(force));
    output::json(&Report { ok, findings })
}
