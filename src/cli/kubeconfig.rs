//! `k3sup-rs kubeconfig`: a K3s cluster's administrator's credentials, fetched from a server and merged
//! into what a person has.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;

use super::output::{self, Format};
use super::target::Target;
use crate::ops::kubeconfig::{self, KubeconfigRequest};
#[doc(hidden)]
pub use crate::ops::kubeconfig::{fetch, keep, text_of};

/// Which cluster, and where to put it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs kubeconfig -i inventory.yaml              merge it into ~/.kube/config
  k3sup-rs kubeconfig -i inventory.yaml --switch     and make it the current context
  k3sup-rs kubeconfig -i inventory.yaml --print      print it alone

The file that was there is kept beside it, with the time in its name; both are readable by you alone.")]
pub struct Args {
    /// Which cluster
    #[command(flatten)]
    target: Target,
    /// Name of the context, the cluster and the user [default: the cluster's name]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Address of the API [default: `api_endpoint` or the load balancer's, else the server's]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// File to merge into [default: the first of $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Make it the current context
    #[arg(long)]
    switch: bool,
    /// Print it and change no file
    #[arg(long, conflicts_with_all = ["file", "switch"])]
    print: bool,
}

/// Fetches and merges.
pub async fn run(args: Args) -> Result<(), Failure> {
    let request = KubeconfigRequest { context_name: args.context, server: args.server };
    let config = kubeconfig::get(&args.target.context(Format::Text), &request).await?;
    if args.print {
        return output::write_all(text_of(&config.document)?.as_bytes());
    }
    let path = config.merge(args.file, args.switch)?;
    let name = config.context_name;
    output::line(&format!(
        "context {name} is in {}\n  kubectl --context {name} get nodes",
        path.display()
    ))
}
