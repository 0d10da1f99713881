//! `k3sup-rs node-token`: prints the join token of a K3s server.

use std::path::PathBuf;

use k3sup_rs_core::error::Failure;
use k3sup_rs_ops::node_token;

use super::login::Login;
use crate::cli::output;
use crate::cli::prompt::Passwords;

/// Arguments of `node-token`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  k3sup-rs node-token --ip 192.168.0.100 --user ubuntu > token.txt

Anyone who has the token can join the cluster.")]
pub(crate) struct Args {
    #[command(flatten)]
    login: Login,
    /// K3s data directory on the server [default: detected]
    #[arg(long, value_name = "DIR")]
    server_data_dir: Option<PathBuf>,
    #[command(flatten)]
    passwords: Passwords,
}

/// Prints the token.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let inventory = args.login.single_server_inventory()?.inventory(&[])?;
    let (mut session, facts) = args.login.session(&inventory, &args.passwords.ask()?).await?;
    let token = node_token::read(session.as_mut(), &facts, args.server_data_dir.as_deref()).await?;
    output::line(token.expose())
}
