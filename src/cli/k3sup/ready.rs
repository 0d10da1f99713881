//! `k3sup-rs ready`: waits until a cluster is ready, using only its kubeconfig.

use std::path::PathBuf;
use std::time::Duration;

use k3sup_rs_core::duration;
use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::Silent;
use k3sup_rs_ops::ready::{ReadyRequest, wait};

use crate::cli::observer::Terminal;
use crate::cli::output;

/// Arguments of `ready`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs ready --context home
  k3sup-rs ready --kubeconfig ./kubeconfig --attempts 100 --pause 3s

kubectl is not needed.")]
pub(crate) struct Args {
    /// Path to the kubeconfig [default: ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Name of the kubeconfig context
    #[arg(long, default_value = "default", value_name = "NAME")]
    context: String,
    /// Maximum number of attempts
    #[arg(long, default_value_t = 25, value_name = "COUNT")]
    attempts: u32,
    /// Delay between attempts
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = duration::parse_lenient)]
    pause: Duration,
    /// Print nothing except errors
    #[arg(long)]
    quiet: bool,
}

/// Polls until all nodes are ready.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let Args { kubeconfig, context, attempts, pause, quiet } = args;
    let request = ReadyRequest { kubeconfig, context, attempts, pause };
    if quiet {
        return wait(&Silent, &request).await;
    }
    wait(&Terminal::default(), &request).await?;
    output::line("all nodes are ready")
}
