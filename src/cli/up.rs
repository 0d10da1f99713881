//! `k3sup-rs up`: brings the hosts of an inventory from any state to a running cluster.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_inventory::Connection;
use k3sup_rs_ops::up::{ClientCredentials, UpOutcome, up};
use k3sup_rs_ops::{Preflight, kubernetes};
use k3sup_rs_protocol::layout::Distribution;

use super::bundle;
use super::options::{
    DrainForceArgs, ReviewArgs, SafetySnapshotArgs, StrandedDataArgs, VerificationArgs,
};
use super::output::{self, Format};
use super::playbook::RunArgs;

/// Arguments of `up`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs up -i inventories/lab.yaml             create a local cluster to try it out
  k3sup-rs up -i inventory.yaml --check --diff    show what would change, and why
  k3sup-rs up -i inventory.yaml --limit agents    set up only the agents
  k3sup-rs up -i inventory.yaml --check --quiet   for cron: silent, or a report and exit code 7
  k3sup-rs up --save-plan plan.md                 check, and save the plan for a review
  k3sup-rs up --plan plan.md                      apply exactly that plan, or nothing

The command is idempotent: it inspects the hosts and applies only the difference to the inventory.
That includes a new version, and deleting the objects that the inventory no longer has. A server
that lost its disk rejoins the others; the cluster is never initialized twice.")]
pub(crate) struct Args {
    /// Run options
    #[command(flatten)]
    pub(crate) run: RunArgs,
    /// Check, and write the plan to this file as Markdown; exits with 7 if there are changes
    #[arg(long, value_name = "FILE", conflicts_with = "plan")]
    save_plan: Option<PathBuf>,
    /// Apply the plan in this file; exits with 8, and changes nothing, if it no longer holds
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Skip the preflight checks on new hosts: ports, free space, clock, network and disk
    #[arg(long)]
    pub(crate) skip_preflight: bool,
    /// Continue despite a failed preflight check (slow disk, clock skew, unreachable port);
    /// anything that risks data or quorum is still refused
    #[arg(long)]
    pub(crate) force: bool,
    /// Print nothing if there are no changes; useful with `--check` under cron, which mails any
    /// output. The events of `--output json` are always printed
    #[arg(long, short, conflicts_with = "verbose")]
    pub(crate) quiet: bool,
    /// Create an empty cluster in the place of an earlier one whose data no server has
    #[arg(long)]
    allow_empty_cluster: bool,
    #[command(flatten)]
    data: StrandedDataArgs,
    /// Rename the cluster of this name to the inventory's `cluster_name`
    #[arg(long, value_name = "NAME", value_parser = super::options::cluster_name)]
    from_cluster: Option<String>,
    #[command(flatten)]
    review: ReviewArgs,
    #[command(flatten)]
    verification: VerificationArgs,
    #[command(flatten)]
    safety: SafetySnapshotArgs,
    #[command(flatten)]
    drain: DrainForceArgs,
}

/// Brings the cluster up, and prints how to access it the first time.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    args.run.preflight = Preflight { skip: args.skip_preflight, force: args.force };
    args.run.quiet = args.quiet;
    args.run.check |= args.save_plan.is_some();
    let mut context = args.run.context_with(&[
        &args.review,
        &args.verification,
        &args.safety,
        &args.data,
        &args.drain,
    ]);
    context.options.accepted_risks.extend(args.allow_empty_cluster.then_some(Risk::EmptyCluster));
    context.options.from_cluster = args.from_cluster;
    (context.options.save_plan, context.options.plan) = (args.save_plan, args.plan);
    let UpOutcome { inventory, credentials, is_first } = up(&context).await?;
    if args.run.output != Format::Text || args.quiet || !is_first {
        return Ok(());
    }
    let next = match credentials {
        None => return Ok(()),
        Some(ClientCredentials::EtcdBundle) => {
            bundle::usage_hint(&args.run.quoted_inventories(), &inventory.cluster_name)?
        }
        Some(ClientCredentials::Kubeconfig(path)) => {
            let (file, path) = (args.run.quoted_inventories(), path.to_string_lossy());
            let path = shell_words::quote(&path);
            format!(
                "To inspect and use the cluster:\n  k3sup-rs status -i {file}\n  kubectl \
                     --kubeconfig {path} get nodes\n  k3sup-rs kubeconfig -i {file}    # merge \
                     it into your kubeconfig"
            )
        }
    };
    output::line(&format!("\n{next}"))?;
    let is_lab =
        inventory.servers().any(|host| matches!(host.connection(), Connection::Lab { .. }));
    if is_lab
        && inventory.distribution == Distribution::Embedded
        && kubernetes::is_enabled(&inventory)
    {
        output::line(
            "\nLab hosts share this machine, so they run only the control plane:\n\
             kubectl works, but there are no nodes, and pods need real hosts.",
        )?;
    }
    Ok(())
}
