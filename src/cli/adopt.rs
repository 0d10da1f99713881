//! `k3sup-rs adopt`: generates an inventory for an existing K3s cluster.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::adopt::{AdoptRequest, adopt};
use k3sup_rs_ops::{Context, RunOptions};

use super::observer::Terminal;
use super::output;
use super::prompt::Passwords;
use crate::report;

/// Arguments of `adopt`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  k3sup-rs adopt 10.0.0.1                                 discover the cluster from one server
  k3sup-rs adopt ops@10.0.0.1 --ssh-key ~/.ssh/prod -K    use a key, and ask for the sudo password
  k3sup-rs adopt 10.0.0.1 203.0.113.7 --file prod.yaml    also give a node's external address

Nothing is changed on the hosts. Running `up` with the generated inventory changes nothing either,
as long as the inventory matches the hosts. A single server keeps its SQLite database until you add
a second server or `snapshot` settings to the inventory; `up` then migrates it to etcd.")]
pub(crate) struct Args {
    /// One or more hosts of the cluster, as `[USER@]HOST[:PORT]`
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    /// Write the inventory to this file
    #[arg(long, default_value = "inventory.yaml", value_name = "FILE")]
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    overwrite: bool,
    /// Cluster name, under which the token is stored [default: derived from the file name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// User to log in as
    #[arg(long, short, value_name = "USER")]
    user: Option<String>,
    /// SSH port
    #[arg(long, short, value_name = "PORT")]
    port: Option<u16>,
    /// Private SSH key to log in with
    #[arg(long = "ssh-key", value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Extra ssh arguments, such as `-J jump.example.com`
    #[arg(long = "ssh-args", value_name = "ARGS", allow_hyphen_values = true)]
    more_of_ssh: Option<String>,
    #[command(flatten)]
    passwords: Passwords,
    /// Directory of binaries for other architectures, such as `k3sup-rs-aarch64`
    #[arg(long, value_name = "DIR", env = "K3SUP_BIN_DIR")]
    bin_dir: Option<PathBuf>,
}

/// Adopts the cluster and prints a summary.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let Args { hosts, file, overwrite, name, user, port, identity, passwords, .. } = args;
    let ssh_args = args.more_of_ssh;
    let request = AdoptRequest { hosts, overwrite, name, user, port, identity, ssh_args };
    let mut options = RunOptions::new(&file);
    options.bin_dir = args.bin_dir;
    let context = Context::new(options, Terminal { passwords, ..Terminal::default() });
    let outcome = adopt(&context, &request).await?;
    output::line(&report::adopt::summary(&file.display().to_string(), &outcome))
}
