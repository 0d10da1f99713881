//! `k3sup-rs certificate`: what the certificates of a cluster or of this host's node say, new ones,
//! and new CAs.

mod check;

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_node::node::supervisor::rotation::Stage;

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::certificate::{self, CaRotation, RotateCaRequest};
use crate::ops::local_node::LocalNode;

/// What to do with certificates.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show all certificates of a cluster, or of this host's node: until when, from whom
    Check(check::Check),
    /// Make the certificates of all nodes anew, or those of this host's node
    Rotate(Rotate),
    /// Replace the cluster's CAs, while it runs
    RotateCa(RotateCa),
}

/// Which certificates.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs certificate rotate -i inventory.yaml            all servers, one after another, then the agents
  k3sup-rs certificate rotate -i inventory.yaml --check    what would be done
  k3sup-rs certificate rotate --data-dir /var/lib/k3sup    on a host: its own node

No node is restarted and no connection is cut: new connections show the new certificates. What the old certificates prove holds until
they expire; to end that, replace the CAs: k3sup-rs certificate rotate-ca")]
pub struct Rotate {
    /// How to run
    #[command(flatten)]
    run: RunArgs,
    /// This host's node
    #[command(flatten)]
    node: Here,
}

/// How to roll over.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs certificate rotate-ca -i inventory.yaml                  asks before the second and the third stage
  k3sup-rs certificate rotate-ca -i inventory.yaml --until trust    the first stage: give clients the new ca.crt, and run it again
  k3sup-rs certificate rotate-ca -i inventory.yaml --yes            all three stages at once

Stages: trust (all nodes believe the new CAs beside the old ones; ca.crt of the client bundle has both), sign (servers show
certificates of the new CAs), drop (the old CAs are believed no longer). A client must have the new ca.crt before `sign`, and a
certificate of the new CA before `drop`.

K3s has no stages: the old CAs sign the new ones, and all nodes are restarted, one server at a time.

Killed at any point: run it again. docs/operations/certificates.md")]
pub struct RotateCa {
    /// How to run
    #[command(flatten)]
    run: RunArgs,
    /// Stop after this stage
    #[arg(long, value_enum)]
    until: Option<Stage>,
    /// K3s: CAs of your own, in this directory of the first server, as `k3s certificate rotate-ca` takes them
    #[arg(long, value_name = "DIR", conflicts_with = "until")]
    path: Option<String>,
    /// On a host: take this stage on its own node
    #[arg(long, value_enum, hide = true)]
    stage: Option<Stage>,
    /// This host's node
    #[command(flatten)]
    node: Here,
}

/// This host's node in the place of an inventory's.
#[derive(Debug, clap::Args)]
pub struct Here {
    /// On a host: the node with this data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// On a host: where its node listens [default: 127.0.0.1:6443]
    #[arg(long, value_name = "ADDRESS")]
    server: Option<String>,
}

impl Here {
    /// Returns the node that the arguments describe.
    pub(super) fn local(&self) -> LocalNode {
        LocalNode { data_dir: self.data_dir.clone(), server: self.server.clone() }
    }
}

/// Runs a command on certificates.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Check(args) => check::run(args).await,
        Command::Rotate(args) => rotate(args).await,
        Command::RotateCa(args) => rotate_ca(args).await,
    }
}

async fn rotate(args: Rotate) -> Result<(), Failure> {
    let node = args.node.local();
    if !node.is_selected(&args.run.inventory) {
        return certificate::rotate(&args.run.context()).await;
    }
    node.rotate_certificates().await?;
    output::line("Certificates rotated; no restart is needed")
}

async fn rotate_ca(args: RotateCa) -> Result<(), Failure> {
    if let Some(stage) = args.stage {
        return output::line(&format!(
            "signing with {}",
            args.node.local().rotate_ca(stage).await?
        ));
    }
    let request = RotateCaRequest { until: args.until, ca_dir: args.path };
    match certificate::rotate_ca(&args.run.context(), &request).await? {
        CaRotation::StoppedAfterTrust => {
            output::line("Give it to all clients, then run this again without --until.")
        }
        CaRotation::StoppedAfterSign => output::line(
            "Give clients certificates of the new CA (client.crt and client.key there), then run \
             this again without --until.",
        ),
        CaRotation::OldCasDropped => output::line(&format!(
            "\nThe old CAs are believed no longer. The token's first part is another now: k3sup-rs token show -i {}\n\
             Connections that clients opened before stay open until they close them, or servers are restarted.",
            args.run.inventory.display()
        )),
        CaRotation::NodesRestarted if args.run.output == Format::Text => {
            let path = args.run.inventory.to_string_lossy();
            let path = shell_words::quote(&path);
            output::line(&format!(
                "\nAll nodes have the new CAs. What the old ones signed holds until it expires. Next:\n  \
                 k3sup-rs kubeconfig -i {path}\n  k3sup-rs snapshot save -i {path}    # older ones have the old CAs"
            ))
        }
        CaRotation::NodesRestarted | CaRotation::Checked => Ok(()),
    }
}
