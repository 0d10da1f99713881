//! `k3sup-rs certificate`: checks and rotates the certificates and CAs of a cluster or of the local
//! node.

mod check;

use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_node::node::supervisor::rotation::CaRolloverStage;
use k3sup_rs_ops::certificate::{self, CaRotation, RotateCaRequest};
use k3sup_rs_ops::local_node::LocalNode;

use super::options::{InventoryArgs, SafetySnapshotArgs, VerificationArgs};
use super::output;
use super::playbook::RunArgs;

/// Subcommands of `certificate`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the expiry and issuer of every certificate of a cluster or of the local node
    Check(check::Check),
    /// Renew the certificates of all nodes or of the local node
    Rotate(Rotate),
    /// Replace the CAs of a running cluster
    RotateCa(RotateCa),
}

/// Arguments of `certificate rotate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs certificate rotate -i inventory.yaml           servers one at a time, then agents
  k3sup-rs certificate rotate -i inventory.yaml --check   show what would be done
  k3sup-rs certificate rotate --data-dir /var/lib/k3sup   rotate the local node only

Built-in nodes restart only their Kubernetes programs. K3s nodes restart, one server at a time. The
old certificates stay valid until they expire. To invalidate them, replace the CAs with
`k3sup-rs certificate rotate-ca`.")]
pub(crate) struct Rotate {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    /// Local node options
    #[command(flatten)]
    node: LocalNodeArgs,
    #[command(flatten)]
    verification: VerificationArgs,
}

/// Arguments of `certificate rotate-ca`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs certificate rotate-ca                 confirm before the second and third stages
  k3sup-rs certificate rotate-ca --until trust   first stage only; distribute ca.crt, then run again
  k3sup-rs certificate rotate-ca --yes           run all three stages without pausing

Stages:
  trust  all nodes trust both the old and the new CAs; ca.crt in the client bundle contains both
  sign   servers present certificates signed by the new CAs
  drop   the old CAs are no longer trusted

Clients need the new ca.crt before `sign`, and a certificate from the new CA before `drop`. Pods
keep working, and are not restarted.

K3s has no stages: the old CAs sign the new ones, and all nodes are restarted, one server at a time.

If the command is interrupted, run it again. See docs/operations/certificates.md.")]
#[command(mut_arg("limit", crate::cli::options::hide_refused))]
pub(crate) struct RotateCa {
    /// Run options
    #[command(flatten)]
    run: RunArgs,
    /// Stop after this stage
    #[arg(long, value_enum)]
    until: Option<CaRolloverStage>,
    /// K3s only: directory on the first server with custom CAs, laid out as for
    /// `k3s certificate rotate-ca`
    #[arg(long, value_name = "DIR", conflicts_with = "until")]
    path: Option<String>,
    /// Built-in Kubernetes only: also replace the key that signs the tokens of service accounts
    #[arg(long, conflicts_with_all = ["path", "stage"])]
    service_account_key: bool,
    /// Apply this stage to the local node
    #[arg(long, value_enum, hide = true, conflicts_with_all = ["until", "path"])]
    stage: Option<CaRolloverStage>,
    /// Local node options
    #[command(flatten)]
    node: LocalNodeArgs,
    #[command(flatten)]
    verification: VerificationArgs,
    #[command(flatten)]
    safety: SafetySnapshotArgs,
}

/// Options that select the local node instead of an inventory.
#[derive(Debug, clap::Args)]
pub(crate) struct LocalNodeArgs {
    /// Act on the local node with this data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Address of the local node [default: 127.0.0.1:6443]
    #[arg(long, value_name = "ADDRESS")]
    server: Option<String>,
}

impl LocalNodeArgs {
    /// Returns the node that the arguments describe.
    fn local(&self) -> LocalNode {
        LocalNode { data_dir: self.data_dir.clone(), server: self.server.clone() }
    }

    fn is_given(&self) -> bool {
        self.data_dir.is_some() || self.server.is_some()
    }

    /// Returns the local node if the command acts on it instead of on `inventory`.
    fn find(&self, inventory: &InventoryArgs) -> Option<LocalNode> {
        let node = self.local();
        (self.is_given() || (inventory.is_default() && node.is_selected(inventory.first())))
            .then_some(node)
    }

    /// Like [`Self::find`], for a command that changes the node.
    pub(super) fn select(&self, run: &RunArgs) -> Result<Option<LocalNode>, Failure> {
        let Some(node) = self.find(&run.inventory) else { return Ok(None) };
        refuse_cluster_options(run)?;
        Ok(Some(node))
    }
}

/// Refuses the options that would restrict or redirect a change, which the local node cannot honour.
pub(super) fn refuse_cluster_options(run: &RunArgs) -> Result<(), Failure> {
    let refused = [
        ("--inventory", run.inventory.is_given()),
        ("--check", run.check),
        ("--limit", run.limit.is_some()),
        ("--tags", !run.tags.is_empty()),
        ("--skip-tags", !run.skip_tags.is_empty()),
    ];
    if let Some((option, _)) = refused.into_iter().find(|(_, is_given)| *is_given) {
        let message = format!("{option} does not apply to the local node");
        return Err(Failure::new(ExitCode::BadInput, message)
            .hint("omit it, or name the cluster with -i and omit --data-dir and --server"));
    }
    let unused = [
        ("--diff", run.diff),
        ("--extra-vars", !run.extra_vars.is_empty()),
        ("--playbook-dir", run.playbook_dir.is_some()),
    ];
    output::warn_unused("the local node", unused);
    Ok(())
}

/// Runs a `certificate` subcommand.
pub(crate) async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Check(args) => check::run(args).await,
        Command::Rotate(args) => rotate(args).await,
        Command::RotateCa(args) => rotate_ca(args).await,
    }
}

async fn rotate(args: Rotate) -> Result<(), Failure> {
    let Some(node) = args.node.select(&args.run)? else {
        return certificate::rotate(&args.run.context_with(&[&args.verification])).await;
    };
    node.rotate_certificates().await?;
    output::advice(args.run.output, "Certificates rotated; no restart is needed")
}

async fn rotate_ca(args: RotateCa) -> Result<(), Failure> {
    if let Some(stage) = args.stage {
        refuse_cluster_options(&args.run)?;
        return output::advice(
            args.run.output,
            &format!("signing with {}", args.node.local().rotate_ca(stage).await?),
        );
    }
    if args.node.is_given() {
        let message = "--data-dir and --server are not supported: all nodes must replace their CAs";
        return Err(Failure::new(ExitCode::BadInput, message).hint("name the cluster with -i"));
    }
    let request = RotateCaRequest {
        until: args.until,
        ca_dir: args.path,
        service_account_key: args.service_account_key,
    };
    match certificate::rotate_ca(
        &args.run.context_with(&[&args.verification, &args.safety]),
        &request,
    )
    .await?
    {
        CaRotation::StoppedAfterTrust => output::advice(
            args.run.output,
            "Distribute the updated ca.crt to all clients, then run this command again \
                 without --until.",
        ),
        CaRotation::StoppedAfterSign => output::advice(
            args.run.output,
            "Give clients certificates signed by the new CA (client.crt and client.key in \
                 the client bundle), then run this command again without --until.",
        ),
        CaRotation::OldCasDropped => output::advice(
            args.run.output,
            &format!(
                "\nThe old CAs are no longer trusted. The CA hash in the token has changed; \
                 to print the new token, run: k3sup-rs token show -i {}\nExisting client \
                 connections stay open until the clients close them or the servers restart.",
                args.run.quoted_inventories()
            ),
        ),
        CaRotation::NodesRestarted => {
            let path = args.run.quoted_inventories();
            output::advice(
                args.run.output,
                &format!(
                    "\nAll nodes have the new CAs. Certificates signed by the old CAs stay \
                     valid until they expire. Next:\n  k3sup-rs kubeconfig -i {path}\n  \
                     k3sup-rs snapshot save -i {path}    # older snapshots contain the old CAs"
                ),
            )
        }
        CaRotation::Checked => Ok(()),
    }
}
