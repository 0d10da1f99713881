//! The hidden `k3sup-rs host` command: the executor that the control node starts on a host.

mod node_task;
pub(super) mod task;

use k3sup_rs_core::error::Failure;
use k3sup_rs_node_admin::Dispatcher;

/// Arguments of the executor, for internal use only.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// SHA-256 of this binary in hex, as just verified by the caller
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
    /// Line to print before the first message, to separate it from the output of login scripts
    #[arg(long, value_name = "TEXT")]
    marker: Option<String>,
}

/// Serves requests from standard input until it is closed.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    k3sup_rs_executor::serve_stdio(&Dispatcher, args.marker.as_deref(), args.sha256).await
}
