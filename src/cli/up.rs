//! `k3sup-rs up`: from an inventory to a running cluster, in whatever state the hosts are.

use k3sup_rs_ansible::inventory::Inventory;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_core::error::Failure;

use super::bundle;
use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::Preflight;
use crate::ops::up::{ClientCredentials, UpOutcome, up};
use crate::report::checks;

/// What to bring up, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs up -i inventories/lab.yaml            a cluster on this machine, to try it out
  k3sup-rs up -i inventory.yaml --check --diff   what would be changed, and why
  k3sup-rs up -i inventory.yaml --limit agents   only the agents
  k3sup-rs up -i inventory.yaml --check --quiet  for cron: silent, or a report and exit code 7

Run it again whenever something is not as it should be: it looks, and does what is left. A server
that lost its disk joins the others again; the cluster is never founded twice.")]
pub struct Args {
    /// How to run
    #[command(flatten)]
    pub run: RunArgs,
    /// Do not look at fresh hosts for what would stop a node: ports, room, clock, network, disk
    #[arg(long)]
    pub skip_preflight: bool,
    /// Go on although such a check refuses (a slow disk, a wrong clock, a port that is not reached); what
    /// could cost data or quorum is still refused
    #[arg(long)]
    pub force: bool,
    /// Say nothing when nothing is to be changed: with `--check` for cron, which mails what is said
    #[arg(long, short, conflicts_with = "verbose")]
    pub quiet: bool,
}

/// Brings the cluster up and says how to reach it.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    args.run.preflight = Preflight { skip: args.skip_preflight, force: args.force };
    args.run.quiet = args.quiet;
    let UpOutcome { inventory, credentials } = up(&args.run.context()).await?;
    if args.run.output != Format::Text || args.quiet {
        return Ok(());
    }
    let next = match credentials {
        None => return Ok(()),
        Some(ClientCredentials::EtcdBundle) => {
            bundle::how_to_reach(&args.run.inventory, &inventory.cluster_name)?
        }
        Some(ClientCredentials::Kubeconfig(path)) => {
            let (file, path) = (args.run.inventory.to_string_lossy(), path.to_string_lossy());
            let (file, path) = (shell_words::quote(&file), shell_words::quote(&path));
            format!(
                "To look at it and to use it:\n  k3sup-rs status -i {file}\n  kubectl --kubeconfig {path} get \
                 nodes\n  k3sup-rs kubeconfig -i {file}    # merges it into your own"
            )
        }
    };
    output::line(&format!("\n{} {next}", is_up(&inventory)))
}

/// What there is now.
fn is_up(inventory: &Inventory) -> String {
    let of = |role: Role, noun: &str| {
        let count = inventory.hosts.iter().filter(|host| host.role() == Some(role)).count();
        (count > 0).then(|| checks::count(count, noun))
    };
    let hosts = [
        of(Role::Server, "server"),
        of(Role::Agent, "agent"),
        of(Role::LoadBalancer, "load balancer"),
    ];
    let hosts = hosts.into_iter().flatten().collect::<Vec<_>>().join(", ");
    format!("The cluster is up: {hosts}.")
}
